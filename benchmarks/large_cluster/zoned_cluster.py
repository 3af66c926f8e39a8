"""Whole nodes in the simulator, in three zones, and the phases that they go through.

    start ─▶ idle ─▶ one log gets a new segment ─▶ a node is lost ─▶ its whole zone is lost

Each zone has one node with all roles. The others are workers, log servers and ingresses. The zone
that is lost has the controller. Lost machines lose their power, so only timeouts reveal the loss.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable, Iterator, Sequence
from dataclasses import dataclass, replace
from typing import Final

from benchmarks.large_cluster.tally import Counts, Tally
from restate_node.bifrost import auto_reconfiguration
from restate_node.bifrost.log import SegmentRequest
from restate_node.cluster.metadata.cache import MetadataCache
from restate_node.runtime.simulated.hosts import CrashKind
from restate_node.runtime.simulated.loop import LoopOptions, SimLoop, simulate
from restate_node.runtime.simulated.node_logs import NodeLogs
from restate_node.runtime.simulated.patching import Original, around, patched
from restate_node.sim.formation import Formation
from restate_node.sim.history.recorder import Recorder
from restate_node.sim.history.timeline import Timeline
from restate_node.sim.world import World, WorldOptions
from restate_node.types.ids import GenerationalNodeId, LogId
from restate_node.types.log.chains import Chain, ReplicatedSegment
from restate_node.types.log.replication import ReplicationProperty
from restate_node.types.messages.processors import ProcessorStatus, ReplayStatus, RunMode
from restate_node.types.nodes import NodeLocation, Role
from restate_node.types.options.node import NodeOptions

ZONES: Final = 3
REPLICATION: Final = ReplicationProperty.parse("{zone: 2}")
POLL_S: Final = 0.25
PATIENCE_S: Final = 180.0
REPLACEMENT_DELAY_MS: Final = 5000
"""With the default, a loss would also count five idle minutes."""
QUIET_S: Final = 3.0
"""A cluster has settled when it is whole, and has written no metadata for so long."""
IDLE_S: Final = 10.0
"""Each regular task of an idle node runs at least once in this time."""
SPREAD_S: Final = 2.0
"""In this time a change reaches all nodes."""


class NotSettled(Exception):
    """The cluster did not recover in time, or a node has failed."""


@dataclass(frozen=True, slots=True)
class Phase:
    """What a phase took. Times are virtual."""

    counts: Counts
    seconds: float
    led_after_s: float
    """Until each partition had a leader whose node sequences its log."""
    whole_after_s: float
    """Until each partition also had all its replicas."""
    callbacks: int
    """Of the event loops of all nodes."""


@dataclass(frozen=True, slots=True)
class Figures:
    """The result for one size."""

    nodes: int
    partitions: int
    metadata_bytes: int
    nodesets: Counter[int]
    """In how many nodesets each log server is after the start."""
    start: Phase
    idle: Phase
    one_change: Phase
    node_lost: Phase
    zone_lost: Phase


class ZonedCluster:
    """Each phase is a method."""

    def __init__(self, loop: SimLoop, tally: Tally, nodes: int, partitions: int) -> None:
        self._loop = loop
        self._tally = tally
        self._partitions = partitions
        self._hosts = [f"n{number}" for number in range(1, nodes + 1)]
        self._failures: list[str] = []
        self._led_at = self._whole_at = 0.0
        known = dict.fromkeys(self._hosts, self._hosts[:ZONES])
        forming = Formation(known, (), frozenset(self._hosts[:1]))
        options = WorldOptions(
            tuple(self._hosts), partitions=partitions, formation=forming, changed=self._options
        )
        recorder = Recorder(loop, Timeline(loop.trace, None))
        self.world = World(loop, options, recorder, self._failures.append, lambda _: None)

    def _options(self, simulated: NodeOptions) -> NodeOptions:
        number, usual = self._hosts.index(simulated.node_name or ""), NodeOptions()
        roles = tuple(Role) if number < ZONES else (Role.WORKER, Role.LOG_SERVER, Role.HTTP_INGRESS)
        return replace(
            simulated,
            roles=roles,
            location=NodeLocation.parse(f"region.zone{number % ZONES}"),
            default_replication=REPLICATION,
            worker=replace(usual.worker, replica_replacement_delay_ms=REPLACEMENT_DELAY_MS),
            log_server=usual.log_server,
        )

    def logged(self, who: str, level: str, text: str) -> None:
        if level not in ("info", "warning"):
            self._failures.append(f"{who} logged an error: {text}")

    async def measure(self, phase: Callable[[], Awaitable[None]]) -> Phase:
        """Raises NotSettled."""
        counts = self._tally.counts = Counts()
        began = self._led_at = self._whole_at = self._loop.time()
        steps = self._loop.steps
        await phase()
        if self._failures:
            raise NotSettled(self._failures[0])
        return Phase(
            counts,
            self._loop.time() - began,
            self._led_at - began,
            self._whole_at - began,
            self._loop.steps - steps,
        )

    # ------------------------------------------------------------ phases

    async def start(self) -> None:
        for host in self._hosts:
            self.world.start(host)
        await self._settle(quiet_s=IDLE_S + 1)  # Leaders are spread only in a steady cluster.

    async def idle(self) -> None:
        await asyncio.sleep(IDLE_S)

    async def change_one_log(self) -> None:
        """As after a change of its leader."""
        life = self.world.lives[-1]
        log, chain = next(
            (log, chain)
            for log, chain in life.node.cache.logs.value.chains.items()
            if _sequencer(chain) == life.node.cache.me
        )
        change = life.bifrost.reconfigure(log, chain.tail.index, SegmentRequest())
        await self._loop.spawn(life.incarnation, change, "reconfiguration")
        await asyncio.sleep(SPREAD_S)

    async def lose_node(self) -> None:
        await self._lose(self._hosts[ZONES : ZONES + 1])

    async def lose_zone(self) -> None:
        await self._lose(self._hosts[::ZONES])

    async def _lose(self, hosts: Sequence[str]) -> None:
        for host in hosts:
            self.world.crash(host, CrashKind.POWER_LOST)
        await self._settle(QUIET_S)

    # ------------------------------------------------------------ the state of the cluster

    def nodesets(self) -> Counter[int]:
        chains = self.world.lives[0].node.cache.logs.value.chains.values()
        return Counter(node for chain in chains for node in chain.replicated[-1].params.nodeset)

    async def _settle(self, quiet_s: float) -> None:
        began = written_at = self._loop.time()
        writes, was_led, was_whole = 0, False, False
        while not was_whole or self._loop.time() < written_at + quiet_s:
            await asyncio.sleep(POLL_S)
            now, is_led = self._loop.time(), self._is_led()
            is_whole = is_led and self._has_all_replicas()
            if is_led and not was_led and self._led_at == began:
                self._led_at = now
            if is_whole and self._whole_at == began:
                self._whole_at = now
            if writes != self._tally.counts.writes:
                writes, written_at = self._tally.counts.writes, now
            was_led, was_whole = is_led, is_whole
            if now > began + PATIENCE_S:
                raise NotSettled(f"the cluster has not settled in {PATIENCE_S:.0f} s")

    def _statuses(self) -> Iterator[tuple[MetadataCache, ProcessorStatus]]:
        for life in self.world.lives:
            assert life.node.partitions is not None, "each node is a worker"
            for status in life.node.partitions.statuses():
                yield life.node.cache, status

    def _is_led(self) -> bool:
        led = {
            status.partition
            for cache, status in self._statuses()
            if status.effective_mode is RunMode.LEADER
            and _sequencer(cache.logs.value.chain(LogId(status.partition))) == cache.me
        }
        return len(led) == self._partitions

    def _has_all_replicas(self) -> bool:
        active = Counter(
            status.partition
            for _, status in self._statuses()
            if status.replay_status is ReplayStatus.ACTIVE
        )
        wanted = sum(host.wanted for host in self.world.machines.values())
        return len(self.world.lives) == wanted and min(active.values()) >= REPLICATION.copies


def _sequencer(chain: Chain | None) -> GenerationalNodeId | None:
    if chain is None or not isinstance(chain.tail, ReplicatedSegment):
        return None
    return chain.tail.params.sequencer


def run(nodes: int, partitions: int, seed: int = 1) -> Figures:
    """All phases. Raises NotSettled."""
    tally, logs = Tally(), NodeLogs()

    async def main(loop: SimLoop) -> Figures:
        cluster = ZonedCluster(loop, tally, nodes, partitions)
        logs.listener = cluster.logged
        start = await cluster.measure(cluster.start)
        metadata_bytes, nodesets = sum(tally.object_bytes.values()), cluster.nodesets()
        later = (cluster.idle, cluster.change_one_log, cluster.lose_node, cluster.lose_zone)
        phases = [await cluster.measure(phase) for phase in later]
        logs.listener = None
        return Figures(nodes, partitions, metadata_bytes, nodesets, start, *phases)

    unmoved = around(auto_reconfiguration, "next_move", _search_only)
    with logs.captured(), patched([*tally.patches(), unmoved]):
        return simulate(seed, main, LoopOptions(collect_steps=1_000_000)).value


def _search_only(next_move: Original, *arguments: object) -> None:
    """Logs even out for minutes, one at a time. Such a move would count for another phase."""
    next_move(*arguments)
