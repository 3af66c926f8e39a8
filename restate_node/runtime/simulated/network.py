"""A network in memory: the Transport port for every host, and the faults that the simulator may
inject.

It carries the same frames as a real network, over connections with the guarantees of TCP
(`connection`) and links with rules (`links`). Legal faults, and why:

    delay, bandwidth   any network
    loss               costs a retransmission; TCP loses no frame out of a living connection
    reset              a router, a full peer: a prefix of what was in flight arrives
    late frames        the other side learns later that the connection broke, so its last frames
                       arrive after newer ones on the next connection: reordering and, with a
                       sender that retries, duplication happen *across* connections, not within
    partition          both ways, one way, one swimlane; connects hang, connections break by
                       keep-alive
    firewall           blocks the connections that one host opens, and not those of its peer
    no new connection  expired certificates, or names that do not resolve; open connections work
    wrong MTU          small segments pass; a large one blocks its connection until that times out
    half-open          power loss sends no FIN: sends vanish until a keep-alive timer, or until
                       the restarted host answers with a reset
    refused, silent    process down on a living machine: refused at once; machine down: a timeout

Not legal, hence impossible here: corrupted frames (checksums), frames of a former incarnation
reaching a restarted host (a new process has new sockets), one frame twice on one connection.

The network needs only time and callbacks of the loop, so the port contracts also run on an ordinary
one.
"""

from __future__ import annotations

import asyncio
import random
from collections.abc import Callable, Sequence
from enum import Enum

from restate_node.runtime.ports import (
    ConnectionRefused,
    FrameAcceptor,
    FrameConnection,
    FrameLimits,
    FrameReceiver,
    Route,
    Swimlane,
    Unreachable,
)
from restate_node.runtime.simulated.connection import (
    CloseSegment,
    Endpoint,
    SideState,
    SimConnection,
    SimMachine,
)
from restate_node.runtime.simulated.hosts import CrashKind, Incarnation
from restate_node.runtime.simulated.links import FirewallRule, LinkOptions, NetworkOptions, Path
from restate_node.runtime.simulated.network_context import NetworkContext
from restate_node.runtime.simulated.trace import Tracer

Lookup = Callable[[str], tuple[str, ...]]
"""Returns the addresses that a host now gets for a name."""


class ConnectResult(Enum):
    """The result of a connection attempt."""

    SILENCE = "silence"
    REFUSED = "refused"
    LISTENING = "listening"


def authority(address: str) -> str:
    """The host and port of an address: `node-1:5122` for `http://node-1:5122/`."""
    return address.split("://", 1)[-1].split("/", 1)[0]


class SimNetwork:
    """The simulated network, with its hosts, connections and faults."""

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        randomness: random.Random,
        options: NetworkOptions | None = None,
        tracer: Tracer | None = None,
    ) -> None:
        self.context = NetworkContext(loop, randomness, options or NetworkOptions(), tracer)
        self.links = self.context.links
        self.names: dict[str, Lookup] = {}
        """Names that stand for several nodes, without scheme."""
        self.connect_error: Unreachable | None = None
        """Until `heal`, each attempt to connect ends with this error. Open connections work."""
        self._transports: dict[str, SimTransport] = {}
        """The latest transport at each address."""
        self._connections: list[SimConnection] = []
        """The side that connected, of each connection with an open side."""

    # ------------------------------------------------------------ hosts

    def transport(
        self, incarnation: Incarnation, address: str, limits: FrameLimits | None = None
    ) -> SimTransport:
        """Create the Transport of a simulated process. Once it accepts, `address` reaches it."""
        former = self._transports.get(authority(address))
        assert former is None or not former.me.incarnation.alive, f"{address} is in use"
        machine = SimMachine() if former is None else former.me.machine
        machine.powered = True
        me = Endpoint(machine, incarnation, address, limits or FrameLimits())
        transport = self._transports[authority(address)] = SimTransport(self, me)
        incarnation.at_death(lambda death: self._died(machine, incarnation, death))
        return transport

    def _died(self, machine: SimMachine, incarnation: Incarnation, death: CrashKind) -> None:
        machine.powered = death is CrashKind.KILLED
        for side in self._open_sides():
            if side.me.incarnation is incarnation:
                self._hang_up(side, death)

    def _hang_up(self, side: SimConnection, death: CrashKind) -> None:
        """End the connection of a dead process, as its peer notices it."""
        side.pipe.truncate()
        match death:
            case CrashKind.KILLED:
                side.pipe.add(CloseSegment("connection reset by peer"))
            case CrashKind.POWER_LOST:
                self._after_keepalive(lambda: side.twin.lose(KEEPALIVE))
        side.lose("its process died")

    # ------------------------------------------------------------ faults

    def cut(
        self, source: str, target: str, lane: Swimlane | None = None, *, both_ways: bool = True
    ) -> None:
        """Block all traffic between two hosts.

        `both_ways=False` blocks only one direction, and `lane` only one swimlane.
        """
        self.links.cut(source, target, lane)
        if both_ways:
            self.links.cut(target, source, lane)
        self._cuts_changed(f"cut {source} {'<->' if both_ways else '->'} {target} {lane!r}")

    def uncut(
        self, source: str, target: str, lane: Swimlane | None = None, *, both_ways: bool = True
    ) -> None:
        """Undo `cut` with the same arguments."""
        self.links.uncut(source, target, lane)
        if both_ways:
            self.links.uncut(target, source, lane)
        self.context.trace(f"uncut {source} {'<->' if both_ways else '->'} {target} {lane!r}")

    def block(self, client: str, server: str, rule: FirewallRule) -> None:
        """Block the connections that `client` opens to `server`, until `heal`."""
        self.links.firewall[client, server] = rule
        self.context.trace(f"firewall {client} -> {server}: {rule.value}")

    def partition(self, groups: Sequence[Sequence[str]]) -> None:
        """Hosts of different groups do not reach each other; earlier cuts stay."""
        self.links.partition(groups)
        self._cuts_changed(f"partition {[list(group) for group in groups]}")

    def heal(self) -> None:
        """Undo all cuts, firewall rules and special link qualities."""
        self.links.heal()
        self.connect_error = None
        self.context.trace("heal")

    def shape(
        self, source: str, target: str, options: LinkOptions | None, *, both_ways: bool = True
    ) -> None:
        """Give a link its own delay, bandwidth, loss; None returns it to the default."""
        self.links.shape(source, target, options)
        if both_ways:
            self.links.shape(target, source, options)
        self.context.trace(f"shape {source} {target} {options}")

    def reset(self, source: str, target: str, lane: Swimlane | None = None) -> int:
        """Break all connections between two hosts; returns how many."""
        hosts = {source, target}
        broken = 0
        for side in self._open_sides():
            ends = side.me.host, side.twin.me.host
            if set(ends) == hosts and lane in (None, side.lane) and ends[0] == source:
                side.break_off("connection reset by peer")
                broken += 1
        return broken

    def _cuts_changed(self, what: str) -> None:
        self.context.trace(what)
        cuts = self.links.cuts()
        self._after_keepalive(lambda: self._expire(cuts))

    def _after_keepalive(self, callback: Callable[[], None]) -> None:
        self.context.later(self.context.options.keepalive_seconds, callback)

    def _expire(self, cuts: dict[Path, int]) -> None:
        """Break the connections that have been cut for a whole keep-alive interval."""
        now = self.links.cuts()
        lasting = {path for path, number in cuts.items() if now.get(path) == number}
        for side in self._open_sides():
            source, target = side.me.host, side.twin.me.host
            paths = {(source, target, None), (source, target, side.lane)}
            if paths & lasting:
                side.lose(KEEPALIVE)
                side.twin.lose(KEEPALIVE)

    # ------------------------------------------------------------ connecting

    def try_connect(self, source: str, address: str, lane: Swimlane) -> ConnectResult:
        """The result that a connection attempt from `source` would have now."""
        listener = self._transports.get(authority(address))
        if listener is None or not listener.me.machine.powered:
            return ConnectResult.SILENCE
        target = listener.me.host
        if (rule := self.links.firewall.get((source, target))) is not None:
            return ConnectResult.REFUSED if rule is FirewallRule.REJECT else ConnectResult.SILENCE
        if self.links.is_cut(source, target, lane) or self.links.is_cut(target, source, lane):
            return ConnectResult.SILENCE
        return ConnectResult.LISTENING if listener.listening else ConnectResult.REFUSED

    def is_known(self, address: str) -> bool:
        return authority(address) in self._transports

    def open(self, client: Endpoint, address: str, lane: Swimlane) -> SimConnection:
        """Connect to a listening host.

        The simulated kernel accepts at once, and the process gets the connection when it next runs.
        """
        listener = self._transports[authority(address)]
        assert listener.listening
        near = SimConnection(self.context, client, listener.me, lane)
        far = SimConnection(self.context, listener.me, client, lane)
        near.twin, far.twin = far, near
        near.client_and_server = far.client_and_server = client.host, listener.me.host
        self._connections = [*self._used_connections(), near]
        self.context.trace(f"open {near!r}")
        self.context.soon(lambda: listener.accepted(far), listener.me.incarnation)
        return near

    def travel_seconds(self, source: str, address: str) -> float:
        """Delay of one small message."""
        listener = self._transports.get(authority(address))
        target = address if listener is None else listener.me.host
        return self.links.link(source, target).delay(self.context.randomness)

    # ------------------------------------------------------------ connections

    @property
    def connection_count(self) -> int:
        """Connections of which at least one side is open."""
        return len(self._used_connections())

    def _used_connections(self) -> list[SimConnection]:
        return [near for near in self._connections if _is_open(near) or _is_open(near.twin)]

    def _open_sides(self) -> list[SimConnection]:
        sides = (side for near in self._connections for side in (near, near.twin))
        return [side for side in sides if _is_open(side)]


def _is_open(side: SimConnection) -> bool:
    return side.state is SideState.OPEN


KEEPALIVE = "no answer to keep-alive probes"


class SimTransport:
    """The Transport port of one simulated process."""

    def __init__(self, network: SimNetwork, me: Endpoint) -> None:
        self.me = me
        self._network = network
        self._acceptor: FrameAcceptor | None = None

    @property
    def listening(self) -> bool:
        return self._acceptor is not None and self.me.incarnation.alive

    def accept(self, acceptor: FrameAcceptor) -> None:
        self._acceptor = acceptor

    def accepted(self, side: SimConnection) -> None:
        """Hand a connection that the kernel accepted to the process, unless it broke meanwhile."""
        assert self._acceptor is not None
        if side.state is SideState.OPEN:
            side.receiver = self._acceptor(side)
            side.hand_over_soon()

    async def resolve(self, address: str) -> tuple[str, ...]:
        await self._travel(address)
        lookup = self._network.names.get(authority(address))
        addresses = (address,) if lookup is None else lookup(self.me.host)
        if not addresses:
            raise Unreachable(f"{address}: the name is not known")
        return addresses

    async def route(self, address: str) -> Route | None:
        hosts = {authority(one).rpartition(":")[0] for one in await self.resolve(address)}
        return Route(self.me.host, is_local=hosts == {self.me.host})

    def is_own(self, ip: str) -> bool:
        return ip == self.me.host

    async def connect(
        self, address: str, lane: Swimlane, receiver: FrameReceiver
    ) -> FrameConnection:
        if authority(address) in self._network.names:
            address = (await self.resolve(address))[0]
        if not self._network.is_known(address):
            raise Unreachable(f"{address}: no such host; check the advertised address")
        await self._handshake(address, lane)
        if (error := self._network.connect_error) is not None:
            raise type(error)(*error.args)
        side = self._network.open(self.me, address, lane)
        try:
            await self._travel(address)
        except asyncio.CancelledError:
            # The receiver does not know this connection, and so gets no end of it.
            side.close("cancelled while connecting")
            raise
        if side.state is SideState.CLOSED:
            raise Unreachable(f"{address}: connection broke while connecting; retry")
        side.receiver = receiver
        side.hand_over_soon()
        return side

    async def _handshake(self, address: str, lane: Swimlane) -> None:
        """Try until a host answers, or raise Unreachable. Cancellation-safe."""
        network, context = self._network, self._network.context
        deadline = context.now() + context.options.connect_seconds_max
        while True:
            await self._travel(address)
            match network.try_connect(self.me.host, address, lane):
                case ConnectResult.LISTENING:
                    return
                case ConnectResult.REFUSED:
                    await self._travel(address)
                    raise ConnectionRefused(f"{address}: connection refused; retry when it listens")
                case ConnectResult.SILENCE:
                    left = deadline - context.now()
                    await asyncio.sleep(min(left, context.retransmit_seconds()))
            if context.now() >= deadline:
                raise Unreachable(f"{address}: no answer; retry")

    async def _travel(self, address: str) -> None:
        await asyncio.sleep(self._network.travel_seconds(self.me.host, address))
