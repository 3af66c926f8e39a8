"""Links: one connection for each peer and lane. The pool opens it for the first call, and again
after it is lost.

    idle ──submit──▶ connecting ──▶ open ──lost──▶ idle
                         └──failed──▶ backing off (submits fail at once) ──▶ idle

While a link connects, its calls wait in a bounded queue, at most until their deadlines. After a
failure, the link rejects calls with UNREACHABLE until its back-off has passed. So callers need not
wait for a connect timeout each time.
"""

from __future__ import annotations

import asyncio
import random
from collections import defaultdict
from dataclasses import dataclass, field
from typing import Final

import msgspec

from restate_node.fabric.directory import Directory
from restate_node.fabric.outgoing import SWEEP_INTERVAL_S, OnReply, OutgoingConnection, PendingCall
from restate_node.runtime.ports import Transport
from restate_node.runtime.tasks import TaskCenter, TaskKind
from restate_node.types.backoff import Backoff
from restate_node.types.cluster_secret import ClusterSecret
from restate_node.types.ids import PlainNodeId
from restate_node.types.messages.fabric import RpcCode, RpcFailure, Swimlane
from restate_node.wire import rpc_catalog

WAITING_CALLS_MAX: Final = 4096
BACKOFF: Final = Backoff(first_s=0.02, longest_s=1.0)

Destination = PlainNodeId | str
"""A member by id, or any node by address."""


_WaitingCall = tuple[msgspec.Struct, PendingCall]


@dataclass(slots=True)
class _Link:
    connection: OutgoingConnection | None = None
    connecting: bool = False
    waiting: list[_WaitingCall] = field(default_factory=list[_WaitingCall])
    failures: int = 0
    blocked_until: float = 0.0
    last_failure: RpcFailure | None = None
    sweep: asyncio.TimerHandle | None = None


class LinkPool:
    """All outgoing connections of a node."""

    def __init__(
        self,
        transport: Transport,
        directory: Directory,
        tasks: TaskCenter,
        rng: random.Random,
        secret: ClusterSecret | None,
        opening_timeout_s: float,
    ) -> None:
        self._transport = transport
        self._directory = directory
        self._tasks = tasks
        self._rng = rng
        self._secret = secret
        self._opening_timeout_s = opening_timeout_s
        self._loop = asyncio.get_running_loop()
        self._links = defaultdict[tuple[Destination, Swimlane], _Link](_Link)
        self._encoding = rpc_catalog.SharedEncoding()
        self._closed = False

    def submit(self, destination: Destination, request: msgspec.Struct, call: PendingCall) -> None:
        """Send a request. The loop calls `on_reply` exactly once, after this method returns."""
        lane, on_reply = call.method.lane, call.on_reply
        if self._closed:
            self._fail(on_reply, RpcFailure(RpcCode.UNREACHABLE, "the node is stopping"))
            return
        link = self._links[destination, lane]
        if link.connection is not None and link.connection.is_open:
            link.connection.submit(request, call)
        elif link.connecting and len(link.waiting) >= WAITING_CALLS_MAX:
            self._fail(
                on_reply, RpcFailure(RpcCode.OVERLOADED, f"{_text(destination)} is connecting")
            )
        elif not link.connecting and self._loop.time() < link.blocked_until:
            assert link.last_failure is not None
            self._fail(on_reply, link.last_failure)
        else:
            link.waiting.append((request, call))
            self._connect(destination, lane, link)
            if link.sweep is None:
                link.sweep = self._loop.call_later(SWEEP_INTERVAL_S, self._expire, link)

    def notify(self, destination: Destination, lane: Swimlane, message: msgspec.Struct) -> None:
        """Send a one-way message. If the link is not open, drop the message and open the link."""
        if self._closed:
            return
        link = self._links[destination, lane]
        if link.connection is not None and link.connection.is_open:
            link.connection.notify(message)
        elif self._loop.time() >= link.blocked_until:
            self._connect(destination, lane, link)

    def is_connected(self, destination: Destination, lane: Swimlane) -> bool:
        """Whether the link is open."""
        link = self._links.get((destination, lane))
        return link is not None and link.connection is not None and link.connection.is_open

    def drop(self, destination: Destination, reason: str) -> None:
        """Close all lanes to a destination, for example after a newer generation replaced it."""
        for (target, _), link in self._links.items():
            if target == destination and link.connection is not None:
                link.connection.close(reason)
                link.connection = None

    def greet_again(self, reason: str) -> None:
        """Close all connections. The next call of each link repeats the handshake."""
        for link in self._links.values():
            if link.connection is not None:
                link.connection.close(reason)
                link.connection = None

    def close(self, reason: str) -> None:
        """Close all connections permanently."""
        self._closed = True
        for link in self._links.values():
            if link.connection is not None:
                link.connection.close(reason)
        self._links.clear()

    def _connect(self, destination: Destination, lane: Swimlane, link: _Link) -> None:
        if link.connecting:
            return
        link.connecting = True
        name = f"connect {_text(destination)} {lane.name}"
        task = self._tasks.spawn(TaskKind.CONNECTION, name, self._open(destination, lane))
        task.add_done_callback(lambda task: self._connected(link, task))

    def _connected(self, link: _Link, task: asyncio.Task[OutgoingConnection | RpcFailure]) -> None:
        """The result of connecting. This is a callback, because a task that is cancelled before it
        starts runs no code.
        """
        link.connecting = False
        waiting, link.waiting = link.waiting, []
        result: OutgoingConnection | RpcFailure
        if task.cancelled():
            result = RpcFailure(RpcCode.UNREACHABLE, "the node is stopping")
        elif (error := task.exception()) is not None:
            result = RpcFailure(RpcCode.UNREACHABLE, f"{type(error).__name__}: {error}")
        else:
            result = task.result()
        if self._closed and isinstance(result, OutgoingConnection):
            result.close("the node is stopping")
        if isinstance(result, RpcFailure):
            self._back_off(link, result)
            for _, call in waiting:
                self._fail(call.on_reply, result)
        else:
            link.connection, link.failures = result, 0
            for request, call in waiting:
                result.submit(request, call)

    def _expire(self, link: _Link) -> None:
        """Fail the waiting calls whose deadline has passed. They were never sent."""
        now = self._loop.time()
        expired = [call for _, call in link.waiting if call.deadline <= now]
        link.waiting = [(request, call) for request, call in link.waiting if call.deadline > now]
        for call in expired:
            self._fail(call.on_reply, RpcFailure(RpcCode.UNREACHABLE, "no connection in time"))
        link.sweep = None
        if link.waiting:
            link.sweep = self._loop.call_later(SWEEP_INTERVAL_S, self._expire, link)

    async def _open(
        self, destination: Destination, lane: Swimlane
    ) -> OutgoingConnection | RpcFailure:
        """Return a failure instead of raising it. Cancellation closes the connection."""
        if isinstance(destination, str):
            address, expected = destination, None
        else:
            address, expected = self._directory.address_of(destination), destination
            if address is None:
                return RpcFailure(RpcCode.UNKNOWN_NODE, f"N{destination} is not a member")
        connection = OutgoingConnection(
            self._directory, expected, self._encoding, self._secret, self._rng
        )
        try:
            await connection.open(self._transport, address, lane, self._opening_timeout_s)
        except RpcFailure as failure:
            return failure
        return connection

    def _back_off(self, link: _Link, failure: RpcFailure) -> None:
        link.blocked_until = self._loop.time() + BACKOFF.pause_s(link.failures, self._rng)
        link.failures += 1
        link.last_failure = failure

    def _fail(self, on_reply: OnReply, failure: RpcFailure) -> None:
        """Each caller gets a copy: a shared exception would collect all their tracebacks."""
        self._loop.call_soon(on_reply, RpcFailure(failure.code, failure.message))


def _text(destination: Destination) -> str:
    return destination if isinstance(destination, str) else f"N{destination}"
