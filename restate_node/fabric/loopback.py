"""Calls of a node to itself: the same guarantees as over a connection, without encoding.

    submit ─▶ queue ─▶ Router ─▶ queue ─▶ on_reply          one drain per turn of the loop

Messages are immutable, so they are passed as they are. The guarantees are those of a connection:
requests arrive in the order in which they were sent, no answer comes from within `submit`, and
every call ends exactly once, by its deadline at the latest. There is one queue instead of a
`call_soon` per message, because asyncio does not guarantee the order of callbacks within a turn.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable
from functools import partial
from math import inf
from typing import Final

import msgspec

from restate_node.fabric.deadline_timer import DeadlineTimer
from restate_node.fabric.outgoing import OnReply
from restate_node.fabric.router import Router
from restate_node.types.ids import GenerationalNodeId
from restate_node.types.messages.fabric import Peer, RpcCode, RpcFailure

LOCAL_CALLS_MAX: Final = 65_536
"""The limit for calls without a reply. Above it, a call fails with OVERLOADED."""
ADDRESS: Final = "myself"


class _LocalCall(msgspec.Struct, eq=False):
    """A call of the node to itself. It ends exactly once."""

    request: msgspec.Struct
    on_reply: OnReply
    deadline: float


class Loopback:
    """Delivers requests to the router of this node."""

    def __init__(self, router: Router) -> None:
        self._router = router
        self._loop = asyncio.get_running_loop()
        self._queue: deque[Callable[[], None]] = deque()
        self._scheduled = False
        self._pending: dict[_LocalCall, None] = {}
        self._deadline_timer = DeadlineTimer(self._expire)

    def submit(
        self, me: GenerationalNodeId, request: msgspec.Struct, on_reply: OnReply, deadline: float
    ) -> None:
        """Queue a request to this node. See `Fabric.submit`."""
        if len(self._pending) >= LOCAL_CALLS_MAX:
            self.fail(on_reply, RpcFailure(RpcCode.OVERLOADED, "too many calls to this node"))
            return
        call = _LocalCall(request, on_reply, deadline)
        self._pending[call] = None
        reply = partial(self.answered, call)
        self._enqueue(partial(self._router.dispatch, Peer(me, ADDRESS), request, reply))
        self._deadline_timer.plan(deadline)

    def notify(self, me: GenerationalNodeId, message: msgspec.Struct) -> None:
        """Deliver a one-way message, in order with the calls."""
        self._enqueue(partial(self._router.dispatch, Peer(me, ADDRESS), message, lambda _: None))

    def fail(self, on_reply: OnReply, failure: RpcFailure) -> None:
        """Fail a call without delivering its request."""
        self._enqueue(partial(on_reply, failure))

    def answered(self, call: _LocalCall, result: msgspec.Struct | RpcFailure | None) -> None:
        """Pass a handler's reply to the caller.

        A second reply, or one after the deadline, is dropped.
        """
        if result is None or call not in self._pending:
            return
        del self._pending[call]
        self._enqueue(partial(call.on_reply, result))

    def _enqueue(self, delivery: Callable[[], None]) -> None:
        self._queue.append(delivery)
        if not self._scheduled:
            self._scheduled = True
            self._loop.call_soon(self._drain)

    def _drain(self) -> None:
        """Deliver the requests that were queued at the start of the turn. Their effects follow in
        the next turn.
        """
        queue = self._queue
        try:
            for _ in range(len(queue)):
                queue.popleft()()
        finally:
            self._scheduled = bool(queue)
            if queue:
                self._loop.call_soon(self._drain)

    def _expire(self, now: float) -> float:
        for call in [call for call in self._pending if call.deadline <= now]:
            name = type(call.request).__name__
            text = f"this node did not answer {name} in time"
            self.answered(call, RpcFailure(RpcCode.TIMEOUT, text))
        return min((call.deadline for call in self._pending), default=inf)
