"""Asks several nodes in turn, and reports their failures as one error."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable, Sequence
from typing import TypeVar

from restate_node.tools.ctl.client.node_client import NodeClient
from restate_node.tools.ctl.errors import CallFailed, CtlError

Result = TypeVar("Result")


class CallsFailed(CtlError):
    """No node could answer a call."""

    def __init__(self, failures: Sequence[CallFailed]) -> None:
        super().__init__(_calls_text(failures))
        self.failures = tuple(failures)

    def last_is(self, status: str) -> bool:
        """Whether the last failure has this status."""
        return bool(self.failures) and self.failures[-1].status == status

    @property
    def timed_out(self) -> bool:
        """Whether the last call timed out. Its node may still be executing it."""
        return bool(self.failures) and self.failures[-1].timed_out

    @property
    def is_unknown_method(self) -> bool:
        """Whether all nodes that answered lack the method."""
        answered = {f.status for f in self.failures if not f.unreachable}
        return answered == {"UNIMPLEMENTED"}

    @property
    def may_have_acted(self) -> bool:
        """Whether a node may have executed the request without answering."""
        return any(failure.unreachable for failure in self.failures)


async def first_success(
    node_clients: Iterable[NodeClient],
    ask: Callable[[NodeClient], Awaitable[Result]],
    is_final: Callable[[CallFailed], bool] = lambda _: False,
) -> Result:
    """Ask the nodes in turn, and return the first result.

    Raises CallsFailed if all of them fail, or a failure is final.
    """
    failures: list[CallFailed] = []
    for node_client in node_clients:
        try:
            return await ask(node_client)
        except CallFailed as failure:
            failures.append(failure)
            if is_final(failure):
                break
    raise CallsFailed(failures)


def failures_text(what: str, failures: Sequence[CallFailed]) -> str:
    """All failures on one line."""
    if not failures:
        return what
    return f"{what}: " + "; ".join(dict.fromkeys(str(failure) for failure in failures))


def _calls_text(failures: Sequence[CallFailed]) -> str:
    """Format the failures with each reason once, followed by the addresses that gave it."""
    by_reason: dict[str, list[str]] = {}
    for failure in failures:
        by_reason.setdefault(failure.reason, []).append(failure.address)
    said = "; ".join(f"{why} ({', '.join(who)})" for why, who in by_reason.items())
    if any(not failure.unreachable for failure in failures):
        return said
    return f"no node could answer: {said}" if said else "no node could answer"
