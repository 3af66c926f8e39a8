"""The rows of Restate's SQL tables, and the texts in them. Times are unix ms, durations are ms."""

from __future__ import annotations

import re
from functools import cache
from typing import Any, Final

import msgspec

from restate_node.protocol.importing.refusals import Cause, Refused
from restate_node.types.execution.invocations import Failure
from restate_node.types.execution.journal import AwaitPoint, Combinator, MessageType

_FAILURE: Final = re.compile(r"\[(\d+)[^\]]*\] (.*)", re.DOTALL)
_COMBINATORS: Final = {
    "FirstCompleted": Combinator.FIRST_COMPLETED,
    "AllCompleted": Combinator.ALL_COMPLETED,
    "FirstSucceededOrAllFailed": Combinator.FIRST_SUCCEEDED_OR_ALL_FAILED,
    "AllSucceededOrFirstFailed": Combinator.ALL_SUCCEEDED_OR_FIRST_FAILED,
    "Unknown": Combinator.FIRST_COMPLETED,
}


class SourceInvocation(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A row of `sys_invocation_status`."""

    id: str
    status: str
    target_service_ty: str
    target_service_name: str
    target_handler_name: str
    created_at: int
    modified_at: int
    target_service_key: str | None = None
    scope: str | None = None
    limit_key: str | None = None
    vqueue_id: str | None = None
    idempotency_key: str | None = None
    invoked_by: str | None = None
    invoked_by_id: str | None = None
    invoked_by_target: str | None = None
    restarted_from: str | None = None
    pinned_deployment_id: str | None = None
    pinned_service_protocol_version: int | None = None
    journal_size: int | None = None
    created_using_restate_version: str | None = None
    scheduled_start_at: int | None = None
    running_at: int | None = None
    completed_at: int | None = None
    completion_retention: int | None = None
    journal_retention: int | None = None
    completion_failure: str | None = None
    suspended_waiting_future_json: str | None = None

    def __str__(self) -> str:
        parts = (self.target_service_name, self.target_service_key, self.target_handler_name)
        return f"{self.id} ({'/'.join(part for part in parts if part is not None)})"

    @property
    def has_ended(self) -> bool:
        return self.status == "completed"

    @property
    def outlasts_journal(self) -> bool:
        """Whether its result is, or may soon be, only at the ingress."""
        is_shorter = (self.journal_retention or 0) < (self.completion_retention or 0)
        return self.has_ended and (is_shorter or not self.journal_size)


@cache
def entry_kind(entry_type: str) -> int | None:
    """The type of an entry such as `Command: SetState`. None if it is of version 1, or unknown."""
    group, _, name = entry_type.partition(": ")
    endings = {"Command": "COMMAND", "Notification": "COMPLETION"}
    ending = "NOTIFICATION" if name == "Signal" else endings.get(group)
    return MessageType.__members__.get(f"{re.sub(r'(?<=.)(?=[A-Z])', '_', name).upper()}_{ending}")


def failure_in(text: str) -> Failure:
    """Parse a failure such as `[404] not found`. Raises Refused."""
    if (found := _FAILURE.fullmatch(text)) is None:
        raise Refused(Cause.UNREADABLE, "its failure has no code")
    return Failure(int(found[1]), found[2])


def await_point_in(text: str) -> AwaitPoint:
    """Parse what a suspended invocation waits for. Raises Refused."""
    try:
        point = _point(msgspec.json.decode(text))
    except (ValueError, LookupError, TypeError, AttributeError, RecursionError):
        raise Refused(Cause.UNREADABLE, "what it waits for is unknown") from None
    points = [point]
    for one in points:
        points += one.nested
    if not (names := tuple(name for one in points for name in one.named_signals)):
        return point
    # No table says which named signals the handler has consumed, so any arrival must wake it.
    completions = tuple(number for one in points for number in one.completions)
    return AwaitPoint(completions, tuple(number for one in points for number in one.signals), names)


def _point(future: dict[str, Any]) -> AwaitPoint:
    [(kind, children)] = ({"FirstCompleted": [future]} if "Single" in future else future).items()
    leaves: dict[str, list[Any]] = {"CompletionId": [], "SignalIndex": [], "SignalName": []}
    for child in children:
        for name, value in child.get("Single", {}).items():
            leaves[name].append(value)
    nested = tuple(_point(child) for child in children if "Single" not in child)
    completions, signals, names = map(tuple, leaves.values())
    return AwaitPoint(completions, signals, names, nested, _COMBINATORS[kind])
