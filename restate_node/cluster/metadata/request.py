"""One request to the metadata store, sent to the servers in the order that `failover` gives.

The request is hedged: if a server is silent, the next one is asked too, and the first result
counts. So a hung server costs a second, and the late answer of a slow leader is not lost.

Invariant: each server has at most one open call, so retries add no work to a slow one.

Driven by `client`.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final

import msgspec

from restate_node.cluster.metadata.failover import (
    CandidateServers,
    FailoverRound,
    RequestState,
    ResponseKind,
    ServerResponse,
    Target,
    authority,
)
from restate_node.fabric.fabric import Fabric
from restate_node.runtime.ports import Clock
from restate_node.runtime.waiters import wait_at_most
from restate_node.runtime.watch import Watch
from restate_node.types.messages.fabric import RpcCode, RpcFailure
from restate_node.types.messages.metadata import (
    KvReply,
    KvRequest,
    Operation,
    ReadValue,
    ReadVersion,
)

HEDGE_AFTER_S: Final = 1.0


class HedgedRequest:
    """One hedged request to the metadata servers.

    It starts no task, so its caller may stop at any time. Deadlines are monotonic seconds.
    """

    def __init__(
        self,
        operation: Operation,
        fabric: Fabric,
        candidates: CandidateServers,
        clock: Clock,
        deadline: float,
    ) -> None:
        self.response: ServerResponse | None = None
        self._operation = operation
        self._fabric = fabric
        self._candidates = candidates
        self._clock = clock
        self._deadline = deadline
        self._state = RequestState()
        self._open = Watch(frozenset[str]())
        """The servers that have a call."""
        self._asked_s: dict[str, float] = {}

    def has_call_from_before(self, time_s: float) -> bool:
        """Whether a call that began before this time is still open."""
        return any(self._asked_s[name] < time_s for name in self._open.value)

    async def go_round(self) -> FailoverRound:
        """Ask the servers in turn until there is a `response`. Skip those with a call in flight."""
        round_ = FailoverRound(self._candidates.all(), self._candidates.name_of)
        while self.response is None and (target := round_.next()) is not None:
            if (left_s := self._deadline - self._clock.monotonic()) <= 0:
                # A write that is sent now could be applied after its caller has given up.
                break
            name = self._candidates.name_of(target)  # Its address may change during the call.
            round_.findings[authority(name)] = ResponseKind.LATER
            if name not in self._open.value:
                await self._ask(target, name, round_, min(left_s, HEDGE_AFTER_S))
        return round_

    async def pause(self, seconds: float) -> None:
        """Wait between two rounds, unless the response comes."""
        await self._wait(seconds, lambda _: False)

    def outcome(self) -> ServerResponse:
        """The response to the request.

        Raises MetadataUnavailable if no server has returned a result.
        """
        if self.response is None:
            is_read = isinstance(self._operation, ReadValue | ReadVersion)
            raise self._state.error(is_write=not is_read)
        return self.response

    async def _ask(self, target: Target, name: str, round_: FailoverRound, wait_s: float) -> None:
        self._open.set(self._open.value | {name})
        self._asked_s[name] = self._clock.monotonic()
        replied = partial(self._replied, target, name, round_)
        timeout_s = self._deadline - self._clock.monotonic()
        self._fabric.submit(target, KvRequest(self._operation), replied, timeout_s=timeout_s)
        await self._wait(wait_s, lambda servers: name not in servers)
        if self.response is None and name in self._open.value:
            self._candidates.kept_silent(target)
            text = f"no answer within {wait_s:.1f} s"
            self._state.failed(name, RpcFailure(RpcCode.TIMEOUT, text))

    def _replied(
        self, target: Target, name: str, round_: FailoverRound, reply: msgspec.Struct | RpcFailure
    ) -> None:
        # Only for speed: a late reply would change which server the next request asks first.
        if self.response is not None:
            return
        if not isinstance(reply, KvReply | RpcFailure):
            reply = RpcFailure(RpcCode.FAILED, f"it answered with {type(reply).__name__}")
        if isinstance(reply, RpcFailure):
            self._candidates.kept_silent(target)
            self._state.failed(name, reply)
        elif isinstance(heard := self._state.heard(name, reply), ServerResponse):
            self._candidates.answered(target)
            self.response = heard
        elif heard is not None and (leader := self._candidates.follow(heard)) is not None:
            round_.prefer(leader)
        if self.response is None:
            round_.findings[authority(name)] = self._state.finding(name)
        self._open.set(self._open.value - {name})

    async def _wait(self, seconds: float, is_over: Callable[[frozenset[str]], bool]) -> None:
        over = self._open.until(lambda servers: self.response is not None or is_over(servers))
        await wait_at_most(seconds, over)
