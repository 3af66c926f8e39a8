"""Links: one connection for each peer and lane. The pool opens it for the first call, and again
after it is lost.

    idle ──submit──▶ connecting ──▶ open ──lost──▶ idle
                         └──failed──▶ backing off (submits fail at once) ──▶ idle

While a link connects, its calls wait in a bounded queue, at most until their deadlines. After a
failure, the link rejects calls with UNREACHABLE until its back-off has passed. So callers need not
wait for a connect timeout each time.

While DNS is down, a certificate has expired or a firewall is stateful, open connections work and
new ones fail. So a lane that cannot connect *shares* another open connection to the same peer, and
keeps trying to open its own. One connection is then enough for all lanes. For the same reason, one
connection to a peer that counts as dead stays open as a *spare*: the peer may only be paused.

A peer with a *detour* is reached through the relay of a third node (`fabric.relay`). When the route
to a peer changes, its connections are closed. So callers see what they see after any lost
connection: pending calls fail and may have been executed, and no call overtakes one that succeeds.
"""

from __future__ import annotations

import asyncio
import random
from collections import defaultdict
from collections.abc import Mapping, Set
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from typing import Final

import msgspec
import structlog

from restate_node.fabric.deadline_timer import SWEEP_INTERVAL_S
from restate_node.fabric.directory import Directory
from restate_node.fabric.outgoing import Connect, OnReply, OutgoingConnection, PendingCall
from restate_node.runtime.ports import FrameConnection, FrameReceiver, Transport, Unreachable
from restate_node.runtime.task_center import TaskCenter, TaskKind
from restate_node.types.backoff import Backoff
from restate_node.types.cluster.cluster_secret import ClusterSecret
from restate_node.types.ids import PlainNodeId
from restate_node.types.messages.fabric import NodeDown, RpcCode, RpcFailure, Swimlane
from restate_node.types.nodes import unpinned
from restate_node.wire import rpc_catalog

logger = structlog.get_logger(__name__)

WAITING_CALLS_MAX: Final = 4096
BACKOFF: Final = Backoff(first_s=0.02, longest_s=1.0)
SHARING_BACKOFF: Final = Backoff(first_s=0.02, longest_s=10.0)
"""The backoff of a lane that shares another connection, so that its calls pass meanwhile. Each
attempt can cost both nodes a TLS handshake."""
REROUTED: Final = "the route has changed"
_SPARE: Final = None
"""The key of the spare connection, in place of a lane."""
_DIRECT_LANES: Final = (Swimlane.PROBE, Swimlane.LARGE_PROBE, _SPARE)
_DETECTOR_LANES: Final = (Swimlane.GOSSIP, *_DIRECT_LANES)
_SHARING_ORDER: Final = (_SPARE, *reversed(Swimlane))
"""The order in which lanes lend their connections: those with the least traffic come first."""

Destination = PlainNodeId | str
"""A node by id, or any node by address."""


_WaitingCall = tuple[msgspec.Struct, PendingCall]


@dataclass(slots=True)
class _PooledLane:
    connection: OutgoingConnection | None = None
    shared: OutgoingConnection | None = None
    """The connection of another lane, which this one uses until it has its own."""
    connecting: asyncio.Task[OutgoingConnection | RpcFailure] | None = None
    through: Destination | None = None
    """The third node of the last attempt to connect."""
    is_abandoned: bool = False
    waiting: list[_WaitingCall] = field(default_factory=list[_WaitingCall])
    failures: int = 0
    blocked_until: float = 0.0
    last_failure: RpcFailure | None = None
    deadline_timer: asyncio.TimerHandle | None = None

    @property
    def is_open(self) -> bool:
        return self.connection is not None and self.connection.is_open

    @property
    def usable(self) -> OutgoingConnection | None:
        connection = self.shared or self.connection
        return connection if connection is not None and connection.is_open else None

    @property
    def is_identified(self) -> bool:
        peer = None if self.connection is None else self.connection.peer
        return self.is_open and peer is not None and peer.node is not None


class LanePool:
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
        self._links = defaultdict[tuple[Destination, Swimlane | None], _PooledLane](_PooledLane)
        self._encoding = rpc_catalog.SharedEncoding()
        self._closed = False
        self._detours: Mapping[PlainNodeId, PlainNodeId] = {}
        self._unusable: Set[Destination] = frozenset()
        self.seeks_detours = False
        """Whether a link that cannot connect tries a connected peer as its third node."""
        self.connect_failures: dict[PlainNodeId, RpcFailure] = {}
        """The peers for which the last attempt to connect directly has failed."""

    def submit(self, destination: Destination, request: msgspec.Struct, call: PendingCall) -> None:
        """Send a request. The loop calls `on_reply` exactly once, after this method returns."""
        lane, on_reply = call.method.lane, call.on_reply
        if self._closed:
            self._fail(on_reply, RpcFailure(RpcCode.UNREACHABLE, "the node is stopping"))
            return
        link = self._links[destination, lane]
        if (connection := link.usable) is not None:
            connection.submit(request, call)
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
            if link.deadline_timer is None:
                link.deadline_timer = self._loop.call_later(SWEEP_INTERVAL_S, self._expire, link)

    def notify(self, destination: Destination, lane: Swimlane, message: msgspec.Struct) -> None:
        """Send a one-way message. If the link is not open, drop the message and open the link."""
        if self._closed:
            return
        link = self._links[destination, lane]
        if (connection := link.usable) is not None:
            connection.notify(message)
        elif self._loop.time() >= link.blocked_until:
            self._connect(destination, lane, link)

    def is_connected(self, destination: Destination, lane: Swimlane) -> bool:
        """Whether the link is open."""
        link = self._links.get((destination, lane))
        return link is not None and link.usable is not None

    def take_answered(self) -> set[Destination]:
        """The destinations that have promptly answered directly since the last `take_answered`."""
        return {
            destination
            for (destination, _), link in self._links.items()
            if link.connection is not None
            and link.through is None
            and link.connection.take_answered()
        }

    async def can_relay(self, node: PlainNodeId, through: PlainNodeId) -> bool:
        """Whether a connection to the node opens through that third node. Cancellation-safe."""
        try:
            connection = await self._open(node, Swimlane.GOSSIP, through)
        except RpcFailure:
            return False
        connection.close("the detour works")
        return True

    def reroute(self, detours: Mapping[PlainNodeId, PlainNodeId]) -> None:
        """Reach each peer in `detours` through its relay node, and all other peers directly.

        Calls that wait for a connection take the new route.
        """
        self._detours, self.seeks_detours = detours, False
        for (destination, lane), link in list(self._links.items()):
            if link.through != self._third_node(destination, lane):
                self._renew(destination, lane)
        # This lane shows whether a detour works, but in a large cluster its next message is far.
        for node in detours:
            self._reconnect(node, Swimlane.GOSSIP, self._links[node, Swimlane.GOSSIP])

    def fail_fast(self, peers: Set[PlainNodeId]) -> None:
        """Make calls to these peers fail at once. Only the failure detector's lanes stay open."""
        changed, self._unusable = self._unusable ^ peers, peers
        for destination, lane in list(self._links):
            if destination in changed and lane not in _DETECTOR_LANES:
                self._renew(destination, lane)

    def readdress(self, node: PlainNodeId) -> None:
        """Reconnect to a node whose address has changed.

        Links on which the node has identified itself stay open. The other links have failed, or
        lead to whoever has the former address now.
        """
        for (destination, lane), link in list(self._links.items()):
            if destination == node and not link.is_identified:
                self._renew(destination, lane)

    def _renew(self, destination: Destination, lane: Swimlane | None) -> None:
        for request, call in _abandon(self._links.pop((destination, lane)), lane):
            self.submit(destination, request, call)

    def drop(self, destination: Destination, reason: str) -> None:
        """Fail the pending calls to a destination, and close its connections except for a spare.

        The next calls need new connections, so they fail without effect if the peer is gone.
        """
        spare = self._open_connection(destination, through=None)
        for (target, _), link in self._links.items():
            if target == destination:
                if link.connection is not None and link.connection is not spare:
                    link.connection.close(reason)
                link.connection = link.shared = None
        if spare is not None:
            spare.fail_calls(reason)
            spare.is_silent = True
            self._links[destination, _SPARE].connection = spare
            self._reconnect(destination, Swimlane.GOSSIP, self._links[destination, Swimlane.GOSSIP])

    def greet_again(self, reason: str) -> None:
        """Close all connections. The next call of each link repeats the handshake."""
        for link in self._links.values():
            if link.connection is not None:
                link.connection.close(reason)
                link.connection = None
        for (destination, lane), link in list(self._links.items()):
            if link.connecting:  # It may have sent its greeting already.
                self._renew(destination, lane)

    def close(self, reason: str) -> None:
        """Close all connections permanently."""
        self._closed = True
        for link in self._links.values():
            if link.connection is not None:
                link.connection.close(reason)
        self._links.clear()

    def _connect(self, destination: Destination, lane: Swimlane, link: _PooledLane) -> None:
        if link.connecting:
            return
        link.through = self._third_node(destination, lane)
        if lane in (Swimlane.GOSSIP, Swimlane.PROBE) and link.usable is None:
            # If these waited for the timeout of this attempt, the peer or its link would fail.
            link.shared = self._open_connection(destination, link.through)
        name = f"connect {_text(destination)} {lane.name}"
        opening = self._open_lane(destination, lane, link)
        link.connecting = self._tasks.spawn(TaskKind.CONNECTION, name, opening)
        link.connecting.add_done_callback(partial(self._connected, destination, lane, link))

    def _reconnect(self, destination: Destination, lane: Swimlane, link: _PooledLane) -> None:
        if not (self._closed or link.is_abandoned or link.is_open):
            self._connect(destination, lane, link)

    def _third_node(self, destination: Destination, lane: Swimlane | None) -> PlainNodeId | None:
        if lane in _DIRECT_LANES or isinstance(destination, str):
            return None
        return self._detours.get(destination)

    def _connected(
        self,
        destination: Destination,
        lane: Swimlane,
        link: _PooledLane,
        task: asyncio.Task[OutgoingConnection | RpcFailure],
    ) -> None:
        """Handle the end of an attempt to connect.

        This is a callback, because a task that is cancelled before it starts runs no code.
        """
        link.connecting = None
        waiting, link.waiting = link.waiting, []
        result = _result_of(task)
        is_wanted = not (self._closed or link.is_abandoned or task.cancelled())
        if isinstance(result, RpcFailure):
            self._back_off(lane, link, result)
            if is_wanted and result.code is RpcCode.UNREACHABLE:
                self._share(destination, lane, link, result)
            result = link.usable or result
        elif is_wanted:
            self._adopt(destination, lane, link, result)
        else:
            result.close("the node is stopping" if self._closed else REROUTED)
        for request, call in waiting:
            if isinstance(result, RpcFailure):
                self._fail(call.on_reply, result)
            else:
                result.submit(request, call)

    def _share(
        self, destination: Destination, lane: Swimlane, link: _PooledLane, failure: RpcFailure
    ) -> None:
        """Handle a lane's failure to connect: share another lane's connection, and plan a retry."""
        if self._is_unusable(destination, lane):
            return
        if link.through is None and not isinstance(destination, str):
            self.connect_failures[destination] = failure
        if link.usable is None:
            link.shared = self._open_connection(destination, link.through)
            if link.shared is None or (link.shared.is_silent and lane not in _DETECTOR_LANES):
                link.shared = None
                return
            if not (link.shared.is_silent or isinstance(failure, NodeDown)):
                logger.warning(
                    "cannot open a new connection: sharing an open one",
                    peer=_text(destination),
                    lane=lane.name.lower(),
                    reason=failure.message,
                )
        backoff = BACKOFF if link.shared is None or link.shared.is_silent else SHARING_BACKOFF
        pause_s = backoff.pause_s(link.failures, self._rng)
        self._loop.call_later(pause_s, self._reconnect, destination, lane, link)

    def _adopt(
        self,
        destination: Destination,
        lane: Swimlane,
        link: _PooledLane,
        connection: OutgoingConnection,
    ) -> None:
        """Give a lane its new connection."""
        if link.shared is not None and lane not in _DETECTOR_LANES:
            # Otherwise a call on the new connection could overtake one that succeeds.
            link.shared.fail_calls(REROUTED, lane)
        link.connection, link.shared, link.failures = connection, None, 0
        if link.through is None and not isinstance(destination, str):
            self.connect_failures.pop(destination, None)
            if (destination, _SPARE) in self._links:
                self._renew(destination, _SPARE)  # It may lead to a machine that is gone.

    def _open_connection(
        self, destination: Destination, through: Destination | None
    ) -> OutgoingConnection | None:
        """The open connection on this route that is best for another lane to share, or None."""
        links = (self._links.get((destination, lane)) for lane in _SHARING_ORDER)
        able = (link for link in links if link and link.is_open and link.through == through)
        return next((link.connection for link in able), None)

    def _is_unusable(self, destination: Destination, lane: Swimlane) -> bool:
        return destination in self._unusable and lane not in _DETECTOR_LANES

    def _expire(self, link: _PooledLane) -> None:
        """Fail the waiting calls whose deadline has passed. They were never sent."""
        now = self._loop.time()
        expired = [call for _, call in link.waiting if call.deadline <= now]
        link.waiting = [(request, call) for request, call in link.waiting if call.deadline > now]
        for call in expired:
            self._fail(call.on_reply, RpcFailure(RpcCode.UNREACHABLE, "no connection in time"))
        link.deadline_timer = None
        if link.waiting:
            link.deadline_timer = self._loop.call_later(SWEEP_INTERVAL_S, self._expire, link)

    async def _open_lane(
        self, destination: Destination, lane: Swimlane, link: _PooledLane
    ) -> OutgoingConnection | RpcFailure:
        """Return a new connection, or the failure. Cancellation closes the connection."""
        if self._is_unusable(destination, lane):
            return RpcFailure(RpcCode.UNREACHABLE, f"the link to {_text(destination)} is broken")
        try:
            return await self._open(destination, lane, link.through)
        except RpcFailure as failure:
            seeks = self.seeks_detours and failure.code is RpcCode.UNREACHABLE
            if seeks and lane not in _DIRECT_LANES and (peers := self._connected_peers()):
                link.through = self._rng.choice(peers)
                with suppress(RpcFailure):  # The direct link's failure says more.
                    return await self._open(destination, lane, link.through)
            return failure

    def _connected_peers(self) -> list[Destination]:
        links = self._links.items()
        return [peer for (peer, _), link in links if link.is_open and link.through is None]

    async def _open(
        self, destination: Destination, lane: Swimlane, through: Destination | None = None
    ) -> OutgoingConnection:
        """Connect and shake hands. Raises RpcFailure."""
        if isinstance(destination, str):
            address, expected = destination, None
        else:
            address, expected = self._directory.address_of(destination), destination
            if address is None:
                raise RpcFailure(RpcCode.UNKNOWN_NODE, f"N{destination} is not in the cluster")
        connection = OutgoingConnection(
            self._directory, expected, self._encoding, self._secret, self._rng
        )
        connect: Connect = self._transport.connect
        if through is not None:
            connect = partial(self._connect_through, through)
        await connection.open(connect, address, lane, self._opening_timeout_s)
        return connection

    async def _connect_through(
        self, through: Destination, address: str, lane: Swimlane, receiver: FrameReceiver
    ) -> FrameConnection:
        """Connect through a third node. Raises Unreachable for any failure, because a refusal by
        the third node says nothing about the peer.
        """
        try:
            third = await self._open(through, lane)
            return await third.relay_to(unpinned(address), lane, receiver)
        except RpcFailure as failure:
            raise Unreachable(f"no relay through {_text(through)}: {failure.message}") from None

    def _back_off(self, lane: Swimlane, link: _PooledLane, failure: RpcFailure) -> None:
        # A closed port costs little, and gossip must arrive as soon as it opens: a new node there
        # listens only briefly before it provisions a cluster of its own.
        is_urgent = lane is Swimlane.GOSSIP and isinstance(failure, NodeDown)
        pause_s = BACKOFF.pause_s(0 if is_urgent else link.failures, self._rng)
        link.blocked_until = self._loop.time() + pause_s
        link.failures += 1
        link.last_failure = failure

    def _fail(self, on_reply: OnReply, failure: RpcFailure) -> None:
        """Answer with a copy of the failure: a shared one would collect all callers' tracebacks."""
        self._loop.call_soon(on_reply, type(failure)(failure.code, failure.message))


def _result_of(
    task: asyncio.Task[OutgoingConnection | RpcFailure],
) -> OutgoingConnection | RpcFailure:
    if task.cancelled():
        return RpcFailure(RpcCode.UNREACHABLE, "the node is stopping")
    if (error := task.exception()) is not None:
        return RpcFailure(RpcCode.UNREACHABLE, f"{type(error).__name__}: {error}")
    return task.result()


def _abandon(link: _PooledLane, lane: Swimlane | None) -> list[_WaitingCall]:
    """Close a link. Returns its calls that were not sent yet."""
    link.is_abandoned = True
    if link.shared is not None:
        link.shared.fail_calls(REROUTED, lane)
    if link.connection is not None:
        link.connection.close(REROUTED)
    if link.connecting is not None:
        link.connecting.cancel()
    waiting, link.waiting = link.waiting, []
    return waiting


def _text(destination: Destination) -> str:
    return destination if isinstance(destination, str) else f"N{destination}"
