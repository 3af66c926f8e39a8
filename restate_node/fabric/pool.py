"""Links: one connection for each peer and lane. The pool opens it for the first call, and again
after it is lost.

    idle ──submit──▶ connecting ──▶ open ──lost──▶ idle
                         └──failed──▶ backing off (submits fail at once) ──▶ idle

While a link connects, its calls wait in a bounded queue, at most until their deadlines. After a
failure, the link rejects calls with UNREACHABLE until its back-off has passed. So callers need not
wait for a connect timeout each time.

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

from restate_node.fabric.deadline_timer import SWEEP_INTERVAL_S
from restate_node.fabric.directory import Directory
from restate_node.fabric.outgoing import Connect, OnReply, OutgoingConnection, PendingCall
from restate_node.runtime.ports import FrameConnection, FrameReceiver, Transport, Unreachable
from restate_node.runtime.tasks import TaskCenter, TaskKind
from restate_node.types.backoff import Backoff
from restate_node.types.cluster.cluster_secret import ClusterSecret
from restate_node.types.ids import PlainNodeId
from restate_node.types.messages.fabric import RpcCode, RpcFailure, Swimlane
from restate_node.types.nodes import unpinned
from restate_node.wire import rpc_catalog

WAITING_CALLS_MAX: Final = 4096
BACKOFF: Final = Backoff(first_s=0.02, longest_s=1.0)
REROUTED: Final = "the route has changed"
_DIRECT_LANES: Final = (Swimlane.PROBE, Swimlane.LARGE_PROBE)
_DETECTOR_LANES: Final = (Swimlane.GOSSIP, *_DIRECT_LANES)

Destination = PlainNodeId | str
"""A node by id, or any node by address."""


_WaitingCall = tuple[msgspec.Struct, PendingCall]


@dataclass(slots=True)
class _PooledLane:
    connection: OutgoingConnection | None = None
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
        self._links = defaultdict[tuple[Destination, Swimlane], _PooledLane](_PooledLane)
        self._encoding = rpc_catalog.SharedEncoding()
        self._closed = False
        self._detours: Mapping[PlainNodeId, PlainNodeId] = {}
        self._unusable: Set[Destination] = frozenset()
        self.seeks_detours = False
        """Whether a link that cannot connect tries a connected peer as its third node."""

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
            if link.deadline_timer is None:
                link.deadline_timer = self._loop.call_later(SWEEP_INTERVAL_S, self._expire, link)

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
        return link is not None and link.is_open

    def take_answered(self) -> set[Destination]:
        """The destinations that have answered on a direct connection since the last call.

        A late answer counts only for a probe. Other requests may wait at the peer for long, so
        their answers can still arrive when this node has lost the ability to send.
        """
        return {
            destination
            for (destination, lane), link in self._links.items()
            if link.connection is not None
            and link.through is None
            and lane is not Swimlane.LARGE_PROBE
            and link.connection.take_answered(counts_late=lane is Swimlane.PROBE)
        }

    def take_answered_large(self) -> set[Destination]:
        """The destinations that have answered a large probe since the last call."""
        return {
            destination
            for (destination, lane), link in self._links.items()
            if lane is Swimlane.LARGE_PROBE
            and link.connection is not None
            and link.connection.take_answered(counts_late=True)
        }

    def close_large_probes(self, destination: Destination) -> None:
        """Close the connection of the large probes, so that the next probe needs a new one."""
        link = self._links.get((destination, Swimlane.LARGE_PROBE))
        if link is not None and link.connection is not None:
            link.connection.close("new connections are being tested")

    def reroute(self, detours: Mapping[PlainNodeId, PlainNodeId]) -> None:
        """Reach these peers through their third nodes, and all others directly. Calls that wait
        for a connection take the new route.
        """
        self._detours, self.seeks_detours = detours, False
        for (destination, lane), link in list(self._links.items()):
            if link.through != self._third_node(destination, lane):
                self._renew(destination, lane)

    def fail_fast(self, peers: Set[PlainNodeId]) -> None:
        """Keep no connections to these peers, except those of the failure detector."""
        changed, self._unusable = self._unusable ^ peers, peers
        for destination, lane in list(self._links):
            if destination in changed and lane not in _DETECTOR_LANES:
                self._renew(destination, lane)

    def readdress(self, node: PlainNodeId) -> None:
        """Renew the links to a node whose address has changed, unless the node has identified
        itself on them. Such links have failed, or lead to whoever has the former address now.
        """
        for (destination, lane), link in list(self._links.items()):
            if destination == node and not link.is_identified:
                self._renew(destination, lane)

    def _renew(self, destination: Destination, lane: Swimlane) -> None:
        for request, call in _abandon(self._links.pop((destination, lane))):
            self.submit(destination, request, call)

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

    def _connect(self, destination: Destination, lane: Swimlane, link: _PooledLane) -> None:
        if link.connecting:
            return
        link.through = self._third_node(destination, lane)
        name = f"connect {_text(destination)} {lane.name}"
        opening = self._open_lane(destination, lane, link)
        link.connecting = self._tasks.spawn(TaskKind.CONNECTION, name, opening)
        link.connecting.add_done_callback(partial(self._connected, link))

    def _third_node(self, destination: Destination, lane: Swimlane) -> PlainNodeId | None:
        if lane in _DIRECT_LANES or isinstance(destination, str):
            return None
        return self._detours.get(destination)

    def _connected(
        self, link: _PooledLane, task: asyncio.Task[OutgoingConnection | RpcFailure]
    ) -> None:
        """The result of connecting. This is a callback, because a task that is cancelled before it
        starts runs no code.
        """
        link.connecting = None
        waiting, link.waiting = link.waiting, []
        result: OutgoingConnection | RpcFailure
        if task.cancelled():
            result = RpcFailure(RpcCode.UNREACHABLE, "the node is stopping")
        elif (error := task.exception()) is not None:
            result = RpcFailure(RpcCode.UNREACHABLE, f"{type(error).__name__}: {error}")
        else:
            result = task.result()
        if (self._closed or link.is_abandoned) and isinstance(result, OutgoingConnection):
            result.close("the node is stopping" if self._closed else REROUTED)
        if isinstance(result, RpcFailure):
            self._back_off(link, result)
            for _, call in waiting:
                self._fail(call.on_reply, result)
        else:
            link.connection, link.failures = result, 0
            for request, call in waiting:
                result.submit(request, call)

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
        if destination in self._unusable and lane not in _DETECTOR_LANES:
            return RpcFailure(RpcCode.UNREACHABLE, f"the link to {_text(destination)} is broken")
        try:
            return await self._open(destination, lane, link.through)
        except RpcFailure as failure:
            # A stateful firewall blocks new connections, while probes pass on an established one.
            self.close_large_probes(destination if link.through is None else link.through)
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

    def _back_off(self, link: _PooledLane, failure: RpcFailure) -> None:
        link.blocked_until = self._loop.time() + BACKOFF.pause_s(link.failures, self._rng)
        link.failures += 1
        link.last_failure = failure

    def _fail(self, on_reply: OnReply, failure: RpcFailure) -> None:
        """Answer with a copy of the failure: a shared one would collect all callers' tracebacks."""
        self._loop.call_soon(on_reply, type(failure)(failure.code, failure.message))


def _abandon(link: _PooledLane) -> list[_WaitingCall]:
    """End a link. Returns the calls that it has not sent."""
    link.is_abandoned = True
    if link.connection is not None:
        link.connection.close(REROUTED)
    if link.connecting is not None:
        link.connecting.cancel()
    waiting, link.waiting = link.waiting, []
    return waiting


def _text(destination: Destination) -> str:
    return destination if isinstance(destination, str) else f"N{destination}"
