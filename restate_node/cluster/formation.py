"""Finds the cluster of a starting node, or decides when to provision one.

    look ──▶ `peer_discovery` asks ──▶ `protocol.formation` ──▶ JoinCluster or BootstrapCluster
      ▲                                        │
      └──────── pause, ended by news ──────────┘ Wait

Every node answers `DiscoverPeer` as long as it runs. A node that has joined answers with the
addresses of the metadata servers, so one address of any such node is enough.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from random import Random
from typing import Final

import msgspec

from restate_node.cluster.metadata.cache import MetadataCache
from restate_node.cluster.metadata.errors import MetadataUnavailable
from restate_node.cluster.peer_discovery import PeerDiscovery
from restate_node.fabric.fabric import Fabric
from restate_node.fabric.router import Reply
from restate_node.protocol.addresses import is_provisional
from restate_node.protocol.formation import (
    ABSENT_AFTER_S,
    LISTEN_S,
    BootstrapCluster,
    ClaimBootstrap,
    JoinCluster,
    KnownProcess,
    PollResult,
    ProbedAddress,
    Wait,
    WrongCluster,
    called_by,
    contact_of,
    decide,
)
from restate_node.runtime.ports import Clock
from restate_node.runtime.waiters import wait_at_most
from restate_node.types.backoff import Backoff
from restate_node.types.cluster.cluster_configuration import ClusterConfiguration
from restate_node.types.messages.fabric import Peer, RpcCode, RpcFailure
from restate_node.types.messages.formation import (
    DiscoverPeer,
    DiscoverPeerReply,
    FormationState,
    PeerInfo,
)
from restate_node.types.nodes import MetadataServerState, Role

ROUND_S_MAX: Final = 5.0
"""The longest valid round of discovery. The result of a longer one is outdated, because this
process was stopped meanwhile."""
BACKOFF: Final = Backoff(first_s=0.1, longest_s=1.0, factor=1.5)
ORDER_S_MAX: Final = ABSENT_AFTER_S + 2
"""How long an operator's order to provision may wait: longer than the wait for a silent rival,
shorter than the timeout of the tools."""
MEET_TIMEOUT_S: Final = 2.0
SERVERS_MAX: Final = 16
KNOWN_MAX: Final = 128


class StartingNode(msgspec.Struct, frozen=True):
    """The node that looks for its cluster."""

    name: str
    address: Callable[[], str]
    configured: tuple[str, ...]
    goal: FormationState
    """CANDIDATE with auto-provision, otherwise LOOKING."""
    belongs: Callable[[], bool | None]
    """Returns whether its data belongs to a cluster. None while that is unknown."""
    defers: bool = False
    awaits_operator: bool = False
    """Whether this is an admin node with `auto-provision` off. `protocol.formation` explains this
    field and `defers`."""


class RestoreOrigin(msgspec.Struct, frozen=True):
    """The initial identity and hold of a cluster that is restored from a backup."""

    fingerprint: int
    restored_from: int
    held_since_ms: int


class ProvisionCommand(msgspec.Struct, frozen=True):
    """An operator's order to provision a cluster.

    `done` tells whether this node has provisioned it.
    """

    wanted: ClusterConfiguration
    done: asyncio.Future[bool]
    origin: RestoreOrigin | None = None


class ClusterFormation:
    """Looks for the cluster of one node. It lives as long as the node."""

    def __init__(
        self, starter: StartingNode, fabric: Fabric, cache: MetadataCache, clock: Clock, rng: Random
    ) -> None:
        self.order: ProvisionCommand | None = None
        self.objection: str | None = None
        """Why this node must not provision a cluster without an order."""
        self.is_restoring = False
        """Whether a restore runs. Meanwhile only the restore may provision a cluster here."""
        self.is_founding = False
        """Whether this node has decided to provision the cluster. Once set, it stays set."""
        self.contact: str | None = None
        """Where another process of the cluster has answered in the last round."""
        self.caller: str | None = None
        """The address of a node that has called this one, if only that has shown the cluster."""
        self._starter = starter
        self._round = PeerDiscovery(starter.configured, fabric, clock)
        self._fabric = fabric
        self._cache = cache
        self._clock = clock
        self._rng = rng
        self.process = rng.getrandbits(63) | 1
        self._standing = FormationState.LOOKING
        self._changes = 0
        self._known: dict[str, KnownProcess] = {}
        """Other processes, by node name."""
        self._looking_since = clock.monotonic()
        self._listens_until: float | None = None
        self._pauses = 0
        self._reason = "no other node has been asked yet"
        self._news = asyncio.Event()
        fabric.router.on(DiscoverPeer, self._on_meet)

    @property
    def nodes_known(self) -> int:
        """How many nodes are known to exist, including this one."""
        return 1 + len(self._known)

    def living_cluster(self) -> str | None:
        """Why another node's cluster keeps this node from provisioning one, or None."""
        for other in self._known.values():
            if (who := other.who).standing >= FormationState.FOUNDING:
                # New nodes tell each other of it, so restarts one after another do not forget it.
                return (
                    f"node '{who.name}' at {who.address} belongs to a cluster: if that is the "
                    "former cluster, stop its nodes, and then restart the new nodes, all at the "
                    "same time"
                )
        return next(map(called_by, self._fabric.callers()), None)

    async def poll(self) -> JoinCluster | BootstrapCluster | Wait | WrongCluster:
        """Ask all addresses, and decide.

        After `BootstrapCluster` the node MUST provision the cluster.
        """
        self._listens_until = self._listens_until or self._clock.monotonic() + LISTEN_S
        while True:
            me, started = self._introduction(), self._clock.monotonic()
            asked = await self._ask(me)
            now = self._clock.monotonic()
            if now - started > ROUND_S_MAX:
                continue
            self.contact = contact_of(me, asked)
            known = tuple(self._known.values())
            self._note_addresses(me)
            since, defers = self._looking_since, self._starter.defers
            goal, callers = self._goal(), self._fabric.callers()
            step = decide(PollResult(me, goal, asked, known, since, started, now, defers, callers))
            if isinstance(step, Wait) and (objection := self.present_objection()) is not None:
                step = Wait(objection, step.standing)
            if isinstance(step, Wait):
                self._reason = step.reason
            if isinstance(step, ClaimBootstrap | Wait):
                self._stand(step.standing)
            elif isinstance(step, BootstrapCluster):
                self._stand(FormationState.FOUNDING)
                self.is_founding = True
            if not isinstance(step, ClaimBootstrap):
                return step
            if not me.address.startswith("unix:"):  # Else only this machine could call.
                await asyncio.sleep(self._listens_until - now)

    async def _ask(self, me: PeerInfo) -> list[ProbedAddress]:
        """Ask the configured and the known nodes. If they show no cluster, also ask the callers."""
        known = [other.who.address for other in self._known.values()]
        asked = await self._round.ask(me, known, self._on_met)
        if me.standing is FormationState.JOINED or contact_of(me, asked):
            return asked
        callers = {one.address for one in self._fabric.callers()} - {"", *known}
        if callers:
            asked = await self._round.ask(me, [*known, *sorted(callers)], self._on_met)
            contact = contact_of(me, asked)
            self.caller = contact if contact in callers else self.caller
        return asked

    async def why_not_at(self, address: str, process: int, *, is_retry: bool = False) -> str | None:
        """Check that `process` answers at the address. Returns the problem, or None."""
        question = DiscoverPeer(self._introduction())
        try:
            met = await self._fabric.call(
                address, question, DiscoverPeerReply, timeout_s=MEET_TIMEOUT_S
            )
        except RpcFailure as failure:
            # A node closes its connections when it joins, as all nodes of a new cluster do now.
            if failure.code is RpcCode.CONNECTION_LOST and not is_retry:
                return await self.why_not_at(address, process, is_retry=True)
            return failure.message
        return None if met.me.process == process else f"node '{met.me.name}' answers there"

    async def pause(self) -> None:
        """Wait between two discovery rounds. News of other nodes ends the pause early."""
        seconds = BACKOFF.pause_s(self._pauses, self._rng)
        self._pauses += 1
        await wait_at_most(seconds, self._news.wait())
        self._news.clear()

    async def found(
        self, wanted: ClusterConfiguration, origin: RestoreOrigin | None = None
    ) -> bool:
        """Provision the cluster by an operator's order.

        Returns False if it already exists. Raises MetadataUnavailable.

        Cancellation withdraws the order, unless this node is already provisioning the cluster.
        """
        if self._starter.belongs():
            return False
        if self.order is not None or (self.is_restoring and origin is None):
            raise MetadataUnavailable(
                "another provisioning request is in progress", maybe_executed=False
            )
        done: asyncio.Future[bool] = asyncio.get_running_loop().create_future()
        order = self.order = ProvisionCommand(wanted, done, origin)
        self._news.set()
        try:
            async with asyncio.timeout(ORDER_S_MAX):
                return await order.done
        except TimeoutError:
            is_under_way = self._standing is FormationState.FOUNDING
            raise MetadataUnavailable(self._reason, maybe_executed=is_under_way) from None
        finally:
            self.order = None

    def settle(self, *, has_founded: bool) -> None:
        """Complete an operator's pending provision command, because the cluster now exists."""
        if self.order is not None and not self.order.done.done():
            self.order.done.set_result(has_founded)

    def present_objection(self) -> str | None:
        """The reason why a backup keeps this node from provisioning a cluster now, or None."""
        if self.order is not None:
            return None
        return "this node restores a backup" if self.is_restoring else self.objection

    def _note_addresses(self, me: PeerInfo) -> None:
        """Put the new addresses of peers into the metadata cache.

        Raft voters must reach each other before they can register their new addresses.
        """
        met = {name: other.who for name, other in self._known.items() if other.in_person}
        for who in {**met, me.name: me}.values():
            entry = self._cache.nodes.value.by_name(who.name)
            is_final = not is_provisional(who.address, entry and entry.address)
            if who.standing is FormationState.JOINED and is_final:
                self._cache.note_address(who.name, who.address)

    def _goal(self) -> FormationState:
        if self.order is not None:
            return FormationState.ORDERED
        return self._starter.goal if self.present_objection() is None else FormationState.LOOKING

    def _introduction(self) -> PeerInfo:
        starter = self._starter
        servers: tuple[str, ...] = ()
        if starter.belongs():
            self._stand(FormationState.JOINED)
            servers = self._servers()
        return PeerInfo(
            self.process,
            starter.name,
            starter.address(),
            self._standing,
            servers,
            self._changes,
            starter.awaits_operator,
        )

    def _stand(self, standing: FormationState) -> None:
        self._changes += standing is not self._standing
        self._standing = standing

    def _servers(self) -> tuple[str, ...]:
        """The addresses of the metadata servers, voters first."""
        nodes = self._cache.nodes.value.with_role(Role.METADATA_SERVER)
        entry = MetadataServerState.MEMBER
        ordered = sorted(nodes, key=lambda node: node.metadata_server_state is not entry)
        return tuple(node.pinned_address for node in ordered[:SERVERS_MAX])

    def _on_meet(self, _: Peer, request: DiscoverPeer, reply: Reply) -> None:
        if self._starter.belongs() is None:
            reply(RpcFailure(RpcCode.OVERLOADED, "the node is starting"))
            return
        others = tuple(other.who for other in self._known.values())
        self._remember(request.me)
        reply(DiscoverPeerReply(self._introduction(), others))

    def _on_met(self, answer: DiscoverPeerReply) -> None:
        self._remember(answer.me)
        for other in answer.others:
            if other.name not in self._known:
                self._remember(other, in_person=False)

    def _remember(self, who: PeerInfo, *, in_person: bool = True) -> None:
        was_me = who.name == self._starter.name and not in_person
        if who.process == self.process or was_me:
            return
        former = self._known.pop(who.name, None)
        if former and former.who.process == who.process and former.who.change > who.change:
            who = former.who
        if len(self._known) >= KNOWN_MAX:
            self._known.pop(next(iter(self._known)))
        self._known[who.name] = KnownProcess(who, self._clock.monotonic(), in_person)
        if former is None or former.who != who:
            self._news.set()
