"""The controller over a simulated network: placement, failover, rest, and giving up its turn."""

from __future__ import annotations

import asyncio
from dataclasses import dataclass, field
from functools import partial

import pytest

from restate_node.fabric.router import Reply
from restate_node.roles.admin.controller.appointments import TAKEOVER_GRACE_S
from restate_node.roles.admin.controller.cluster_state import ClusterStateCollector
from restate_node.roles.admin.controller.driver import REREAD_S, Controller, NotController
from restate_node.runtime.simulated.hosts import SimClock
from restate_node.runtime.simulated.loop import SimLoop, simulate
from restate_node.runtime.simulated.patching import patched, replaced
from restate_node.types.cluster.metadata_kv import VersionedValue
from restate_node.types.ids import LeaderEpoch, PartitionId, PlainNodeId, Version
from restate_node.types.messages.fabric import Peer
from restate_node.types.messages.gossip import NodeLiveness as Believed
from restate_node.types.messages.processors import (
    ControlAccepted,
    ControlProcessors,
    DetailedRunMode,
    GetNodeState,
    NodeState,
    ProcessorStatus,
    ReplayStatus,
    RunMode,
)
from restate_node.types.partitions import LeadershipPolicy, NodeAffinity
from restate_node.wire.metadata_keys import epoch_metadata_key
from restate_node.wire.partitions import decode_epoch_metadata, encode_epoch_metadata
from tests.roles.admin.admin_world import HandLiveness, Host, World, life
from tests.waiting import until
from tests.worlds import MemoryStore, simulated


@dataclass
class FakeWorker:
    """Obeys at once: runs its assigned partitions, leads as instructed, and claims the epoch."""

    host: Host
    store: MemoryStore
    deaf: bool = False
    goes_on: bool = False
    """If ordered to follow, it continues to lead until another node does."""
    leads: dict[PartitionId, bool] = field(default_factory=dict[PartitionId, bool])
    instructed: dict[PartitionId, bool] = field(default_factory=dict[PartitionId, bool])
    """To lead, or to follow."""
    heard: int = 0

    def __post_init__(self) -> None:
        self.host.fabric.router.on(GetNodeState, self.report)
        self.host.fabric.router.on(ControlProcessors, self.obey)

    def report(self, _: Peer, request: GetNodeState, reply: Reply) -> None:
        reply(NodeState(self.host.me, 1, [self.status(p) for p in sorted(self.leads)]))

    def status(self, partition: PartitionId) -> ProcessorStatus:
        lead = self.leads[partition]
        epoch = self.epoch(partition)
        return ProcessorStatus(
            partition,
            RunMode.LEADER if self.instructed.get(partition, lead) else RunMode.FOLLOWER,
            RunMode.LEADER if lead else RunMode.FOLLOWER,
            DetailedRunMode.LEADER if lead else DetailedRunMode.FOLLOWER,
            ReplayStatus.ACTIVE,
            1,
            observed_epoch=epoch,
        )

    def epoch(self, partition: PartitionId) -> LeaderEpoch:
        return decode_epoch_metadata(self.store.values[epoch_metadata_key(partition)].data).epoch

    def obey(self, _: Peer, control: ControlProcessors, reply: Reply) -> None:
        self.heard += 1
        reply(ControlAccepted())
        if self.deaf:
            return
        for assignment in control.assignments:
            partition = assignment.partition
            metadata = decode_epoch_metadata(assignment.epoch_metadata)
            if self.host.me.id not in metadata.replicas:
                self.leads.pop(partition, None)
                continue
            lead = assignment.target_leader == self.host.me
            self.instructed[partition] = lead
            if lead and not self.leads.get(partition):
                self.claim(partition)
            self.leads[partition] = lead or (self.goes_on and self.leads.get(partition, False))

    def claim(self, partition: PartitionId) -> None:
        key = epoch_metadata_key(partition)
        claimed = decode_epoch_metadata(self.store.values[key].data)
        claimed = claimed.claim_leadership(self.host.me)
        blob = encode_epoch_metadata(claimed, partition)
        self.store.values[key] = VersionedValue(claimed.version, blob)


@dataclass
class Cluster:
    """Admin nodes with controllers, obedient workers, one store, and one view of liveness."""

    world: World
    store: MemoryStore = field(default_factory=MemoryStore)
    liveness: HandLiveness = field(default_factory=HandLiveness)
    workers: dict[int, FakeWorker] = field(default_factory=dict[int, FakeWorker])
    controllers: dict[int, Controller] = field(default_factory=dict[int, Controller])
    nodes_expected: int = 1

    def start(self, node: int, generation: int = 1) -> None:
        host = self.world.start(node, generation)
        self.workers[node] = FakeWorker(host, self.store)
        collector = ClusterStateCollector(
            host.cache, self.liveness, host.fabric, self.world.clock, 1500
        )
        controller = Controller(
            host.me, host.cache, self.liveness, collector, self.store, host.fabric,
            self.world.clock, nodes_expected=self.nodes_expected,
        )  # fmt: skip
        collector.start(host.tasks)
        controller.start(host.tasks)
        self.controllers[node] = controller

    def up(self, node: int, generation: int = 1) -> None:
        self.liveness.set(life(node, generation), Believed.ALIVE)

    async def kill(self, node: int) -> None:
        del self.workers[node], self.controllers[node]
        host = self.world.hosts[node]
        generation = host.me.generation
        host.fabric.close("killed")
        await host.tasks.stop(timeout_s=1)
        self.world.kill(node)
        self.liveness.set(life(node, generation), Believed.DEAD)

    def pin(self, partition: PartitionId, node: int) -> None:
        """Write to the store that this node should lead, as an operator does."""
        key = epoch_metadata_key(partition)
        metadata = decode_epoch_metadata(self.store.values[key].data)
        pinned = metadata.with_leadership_policy(LeadershipPolicy(NodeAffinity(PlainNodeId(node))))
        blob = encode_epoch_metadata(pinned, partition)
        self.store.values[key] = VersionedValue(pinned.version, blob)

    def leaders(self) -> dict[int, list[int]]:
        found: dict[int, list[int]] = {}
        for node, worker in sorted(self.workers.items()):
            for partition, lead in worker.leads.items():
                if lead:
                    found.setdefault(partition, []).append(node)
        return found

    def is_led(self, partitions: int, among: set[int]) -> bool:
        leaders = self.leaders()
        return len(leaders) == partitions and all(
            len(nodes) == 1 and nodes[0] in among for nodes in leaders.values()
        )

    def replicas(self, partition: int) -> set[PlainNodeId]:
        blob = self.store.values[epoch_metadata_key(PartitionId(partition))].data
        return set(decode_epoch_metadata(blob).replicas)


def started(loop: SimLoop, nodes: int, partitions: int, copies: int) -> Cluster:
    cluster = Cluster(World(loop))
    for node in range(1, nodes + 1):
        cluster.start(node)
    cluster.world.partition(partitions, copies)
    for node in range(1, nodes + 1):
        cluster.up(node)
    return cluster


def test_fresh_cluster_is_placed_and_led_within_a_second() -> None:
    """Goal: every partition has its copies and one leader, leaders are spread, and only the first
    admin node acts. How: three nodes come alive together.
    """

    async def scenario(loop: SimLoop) -> Cluster:
        cluster = started(loop, 3, 6, 2)
        await until(lambda: cluster.is_led(6, {1, 2, 3}), 1.0)
        return cluster

    for seed in range(5):
        cluster = simulate(seed, scenario).value
        assert all(len(cluster.replicas(p)) == 2 for p in range(6))
        led = [nodes[0] for nodes in cluster.leaders().values()]
        assert max(led.count(node) for node in (1, 2, 3)) <= 3
        assert [c.is_controller for c in cluster.controllers.values()] == [True, False, False]
        assert cluster.controllers[2].instructions_sent == 0
        controller = cluster.controllers[1]
        assert {event.partition for event in controller.events} == set(range(6))
        for kept in controller.events_of(PartitionId(3)):
            assert kept.reason and kept.inputs["replication"] == "{node: 2}"


def test_the_first_placement_waits_for_those_on_their_way() -> None:
    """Goal: a cluster that is founded by three is not placed on two and then moved, and one that
    is founded by two of three begins all the same. How: the third node comes alive a second
    after the others, or never.
    """

    async def scenario(loop: SimLoop, third: bool) -> Cluster:
        cluster = Cluster(World(loop), nodes_expected=3)
        for node in (1, 2, 3):
            cluster.start(node)
        cluster.world.partition(6, 2)
        for node in (1, 2):
            cluster.up(node)
        if third:
            await asyncio.sleep(1.0)
            assert not cluster.controllers[1].events
            cluster.up(3)
        await until(lambda: cluster.is_led(6, {1, 2, 3}), 7.0)
        await asyncio.sleep(5.0)
        return cluster

    for third in (True, False):
        cluster = simulate(1, partial(scenario, third=third)).value
        events = [kept.event.decision for kept in cluster.controllers[1].events]
        assert len([text for text in events if text.startswith("place on")]) == 6
        assert not [text for text in events if text.startswith("move to")]


@simulated()
async def test_nothing_is_said_or_written_when_nothing_changes(loop: SimLoop) -> None:
    """Goal: a calm cluster stays calm. How: thirty virtual seconds after it has settled."""
    cluster = started(loop, 3, 6, 2)
    await until(lambda: cluster.is_led(6, {1, 2, 3}), 1.0)
    await until(lambda: loop.time() > 15, 20)
    before = [worker.heard for worker in cluster.workers.values()]
    writes, events = cluster.store.writes, len(cluster.controllers[1].events)
    leaders = cluster.leaders()
    await until(lambda: loop.time() > 45, 40)
    assert [worker.heard for worker in cluster.workers.values()] == before
    assert cluster.store.writes == writes
    assert len(cluster.controllers[1].events) == events
    assert cluster.leaders() == leaders


@simulated(2)
async def test_leaders_of_a_dead_node_move_at_once_and_its_replicas_later(loop: SimLoop) -> None:
    """Goal: failover within half a second of the verdict; replicas wait for the node's return.

    How: kill node 3, look at leaders, then at replica sets after the time it is expected back.
    """
    cluster = started(loop, 3, 6, 2)
    await until(lambda: cluster.is_led(6, {1, 2, 3}), 1.0)
    await until(lambda: loop.time() > 12, 15)
    before = {p: cluster.replicas(p) for p in range(6)}
    await cluster.kill(3)
    await until(lambda: cluster.is_led(6, {1, 2}), 0.5)
    await asyncio.sleep(295)
    assert {p: cluster.replicas(p) for p in range(6)} == before
    assert cluster.controllers[1].awaited() == {3: pytest.approx(5, abs=1)}
    moved = {PlainNodeId(1), PlainNodeId(2)}
    await until(lambda: all(cluster.replicas(p) == moved for p in range(6)), 9)
    assert cluster.controllers[1].awaited() == {}


@simulated(1)
async def test_a_new_controller_knows_since_when_a_node_is_down(loop: SimLoop) -> None:
    """Goal: the delay does not begin again. How: the controller dies a minute after a node."""
    cluster = started(loop, 4, 4, 3)
    await until(lambda: cluster.is_led(4, {1, 2, 3, 4}), 2.0)
    await cluster.kill(4)
    await asyncio.sleep(60)
    await cluster.kill(1)
    await until(cluster.controllers[2].awaited)
    assert cluster.controllers[2].awaited() == pytest.approx({4: 240, 1: 300}, abs=3)


@pytest.mark.medium
@simulated(2)
async def test_leaders_move_while_all_epochs_are_read(loop: SimLoop) -> None:
    """Goal: a slow store delays no failover. How: kill a node during a regular round of reads,
    each of which waits for a timeout.
    """
    cluster = started(loop, 3, 240, 2)
    await until(lambda: cluster.is_led(240, {1, 2, 3}), 2.0)
    await asyncio.sleep(REREAD_S - 1 - loop.time())
    cluster.store.available = False
    await asyncio.sleep(2.2)
    await cluster.kill(3)
    await until(lambda: cluster.is_led(240, {1, 2}), 0.5)


@simulated(3)
async def test_node_that_returns_soon_finds_its_replicas(loop: SimLoop) -> None:
    """Goal: a restart copies nothing, and the new process gets its partitions. How: restart node
    3 within a second, as its next generation.
    """
    cluster = started(loop, 3, 6, 2)
    await until(lambda: cluster.is_led(6, {1, 2, 3}), 1.0)
    before = {p: cluster.replicas(p) for p in range(6)}
    mine = {p for p in before if PlainNodeId(3) in before[p]}
    await cluster.kill(3)
    await until(lambda: cluster.is_led(6, {1, 2}), 0.5)
    cluster.start(3, generation=2)
    cluster.world.partition(6, 2, version=2)
    cluster.up(3, generation=2)
    await until(lambda: set(cluster.workers[3].leads) == mine, 1.0)
    assert {p: cluster.replicas(p) for p in range(6)} == before


@simulated(7)
async def test_new_life_that_leads_already_is_wanted_to_lead(loop: SimLoop) -> None:
    """Goal: the target leader is a node generation, not just a node. How: node 2 restarts and
    appoints itself while it knows no other controller.
    """
    cluster = started(loop, 2, 2, 1)
    await until(lambda: cluster.is_led(2, {1, 2}), 1.0)
    await until(lambda: loop.time() > 4, 5)
    partition = next(p for p, leads in cluster.workers[2].leads.items() if leads)
    await cluster.kill(2)
    await until(lambda: loop.time() > 5, 6)
    cluster.start(2, generation=2)
    worker = cluster.workers[2]
    worker.goes_on = worker.leads[partition] = True
    worker.claim(partition)
    cluster.world.partition(2, 1, version=2)
    cluster.liveness.set(life(2, 2), Believed.SUSPECT)
    await until(lambda: loop.time() > 8, 9)
    cluster.up(2, generation=2)
    await until(lambda: worker.instructed.get(partition, False), 5)


@simulated(4)
async def test_next_admin_takes_over_without_moving_leaders(loop: SimLoop) -> None:
    """Goal: the second controller adopts what it finds. How: kill node 1, the controller; the
    leaders on the others stay, those of node 1 move; node 1's return moves none.
    """
    cluster = started(loop, 3, 6, 2)
    await until(lambda: cluster.is_led(6, {1, 2, 3}), 1.0)
    await until(lambda: loop.time() > 4, 5)
    staying = {p: nodes for p, nodes in cluster.leaders().items() if nodes != [1]}
    await cluster.kill(1)
    await until(lambda: cluster.is_led(6, {2, 3}), 1.5)
    assert cluster.controllers[2].is_controller
    assert staying.items() <= cluster.leaders().items()
    leaders = cluster.leaders()
    cluster.start(1, generation=2)
    cluster.world.partition(6, 2, version=2)
    cluster.up(1, generation=2)
    await until(lambda: cluster.controllers[1].is_controller, 1)
    await until(lambda: loop.time() > 8, 9)
    assert not cluster.controllers[2].is_controller
    assert cluster.leaders() == leaders


@simulated(5)
async def test_missing_metadata_store_delays_placement_and_ends_nothing(loop: SimLoop) -> None:
    """Goal: the controller waits and goes on. How: the store is away while the nodes start."""
    cluster = Cluster(World(loop))
    cluster.store.available = False
    for node in (1, 2):
        cluster.start(node)
    cluster.world.partition(2, 2)
    for node in (1, 2):
        cluster.up(node)
    await until(lambda: loop.time() > 5, 6)
    assert cluster.store.values == {}
    cluster.store.available = True
    await until(lambda: cluster.is_led(2, {1, 2}), 1.5)
    assert not cluster.world.hosts[1].tasks.is_stopping


@simulated(6)
async def test_worker_that_forgot_is_instructed_again(loop: SimLoop) -> None:
    """Goal: instructions are repeated until the reports match. How: a worker accepts and does
    nothing at first.
    """
    cluster = Cluster(World(loop))
    cluster.start(1)
    cluster.workers[1].deaf = True
    cluster.world.partition(1, 1)
    cluster.up(1)
    await until(lambda: cluster.workers[1].heard >= 2, 4)
    assert cluster.workers[1].heard < 10
    cluster.workers[1].deaf = False
    await until(lambda: cluster.is_led(1, {1}), 3)


@simulated(7)
async def test_pinned_leader_moves_after_resync(loop: SimLoop) -> None:
    """Goal: an operator's change takes effect at a resync, before the next full read.

    How: pin partition 0 to the node that follows, resync; the other controller refuses.
    """
    cluster = started(loop, 2, 1, 2)
    await until(lambda: cluster.is_led(1, {1, 2}), 1.0)
    await until(lambda: loop.time() > 2, 3)
    other = 3 - cluster.leaders()[0][0]
    cluster.pin(PartitionId(0), other)
    await cluster.controllers[1].resync([PartitionId(0), PartitionId(77)])
    await until(lambda: cluster.leaders() == {0: [other]}, 1.0)
    try:
        await cluster.controllers[2].resync([])
    except NotController as error:
        assert str(error) == "Not the cluster controller leader"
    else:
        raise AssertionError("only the controller may be instructed")


@simulated(7)
async def test_pinned_leader_moves_without_resync(loop: SimLoop) -> None:
    """Goal: the controller finds an operator's change by itself, also after a round that failed."""
    cluster = started(loop, 2, 1, 2)
    await until(lambda: cluster.is_led(1, {1, 2}), 1.0)
    await asyncio.sleep(3)
    cluster.store.available = False
    await asyncio.sleep(REREAD_S)
    cluster.store.available = True
    other = 3 - cluster.leaders()[0][0]
    cluster.pin(PartitionId(0), other)
    await until(lambda: cluster.leaders() == {0: [other]}, REREAD_S)


@simulated(7)
async def test_a_paused_controller_follows_a_pin_only_later(loop: SimLoop) -> None:
    """Goal: it does not undo the moves of a successor during its probation. How: five seconds pass
    between two steps, and then the leader is not on its pinned node.
    """
    cluster = started(loop, 2, 1, 2)
    await until(lambda: cluster.is_led(1, {1, 2}) and loop.time() > 3, 4)
    [leader] = cluster.leaders()[0]
    with patched([replaced(SimClock, "monotonic", lambda _: loop.time() + 5)]):
        cluster.pin(PartitionId(0), 3 - leader)
        await cluster.controllers[1].resync([PartitionId(0)])
        await asyncio.sleep(9)
        assert cluster.leaders() == {0: [leader]}
        await until(lambda: cluster.leaders() == {0: [3 - leader]}, 3)


@simulated(7)
async def test_a_new_controller_follows_a_pin_at_once(loop: SimLoop) -> None:
    """Goal: the time before its turn is no pause. How: the first controller dies."""
    cluster = started(loop, 3, 1, 3)
    await until(lambda: cluster.is_led(1, {1, 2, 3}) and loop.time() > 20, 21)
    await cluster.kill(1)
    await until(lambda: cluster.is_led(1, {2, 3}) and cluster.controllers[2].is_controller, 3)
    other = 5 - cluster.leaders()[0][0]
    cluster.pin(PartitionId(0), other)
    await cluster.controllers[2].resync([PartitionId(0)])
    await until(lambda: cluster.leaders() == {0: [other]}, 3)


@simulated(8)
async def test_missed_poll_is_no_death(loop: SimLoop) -> None:
    """Goal: a living node that does not answer in time keeps its leaders. How: node 2 stops
    answering polls while the failure detector hears it.
    """
    cluster = started(loop, 2, 2, 2)
    await until(lambda: cluster.is_led(2, {1, 2}), 1.0)
    await until(lambda: loop.time() > 3, 4)
    leaders, events = cluster.leaders(), len(cluster.controllers[1].events)
    router = cluster.world.hosts[2].fabric.router
    router.forget(GetNodeState)
    await until(lambda: loop.time() > 6, 4)
    router.on(GetNodeState, cluster.workers[2].report)
    await until(lambda: loop.time() > 9, 4)
    assert cluster.leaders() == leaders
    assert len(cluster.controllers[1].events) == events


@simulated()
async def test_a_report_ages_only_while_the_controller_runs(loop: SimLoop) -> None:
    """Goal: a node loses its leaders after ten seconds without an answer, but not for the
    controller's own pause. How: node 2 stops answering, and a minute passes between two steps.
    """
    cluster = started(loop, 2, 2, 2)
    await until(lambda: cluster.is_led(2, {1, 2}) and loop.time() > 3, 4)
    events = cluster.controllers[1].events
    before = len(events)
    cluster.world.hosts[2].fabric.router.forget(GetNodeState)
    await until(lambda: loop.time() > 6, 4)
    with patched([replaced(SimClock, "monotonic", lambda _: loop.time() + 60)]):
        await until(lambda: loop.time() > 8, 3)
        assert len(events) == before
        await until(lambda: len(events) > before, 10)


@simulated()
async def test_an_answer_does_not_hide_silent_gossip(loop: SimLoop) -> None:
    """Goal: the controller sees that a voter is about to count as dead. How: it answers polls."""
    cluster = started(loop, 2, 2, 2)
    await until(lambda: loop.time() > 3, 4)
    liveness, clock = cluster.liveness, cluster.world.clock
    collector = cluster.controllers[1]._collector
    with patched([replaced(liveness, "last_seen_ms", lambda _: clock.unix_ms() - 2_900)]):
        assert collector.silent_ms(2) == 2_900


@simulated()
async def test_late_reports_move_no_leader(loop: SimLoop) -> None:
    """Goal: slow is not dead. How: each report of a node takes longer than a round waits."""
    cluster = started(loop, 2, 8, 2)
    await until(lambda: cluster.is_led(8, {1, 2}) and loop.time() > 3, 4)
    leaders, router = cluster.leaders(), cluster.world.hosts[2].fabric.router
    router.forget(GetNodeState)
    router.on(GetNodeState, lambda *call: loop.call_later(1.5, cluster.workers[2].report, *call))
    await until(lambda: loop.time() > 20, 21)
    assert cluster.leaders() == leaders


@simulated(9)
async def test_malformed_epoch_metadata_is_left_alone(loop: SimLoop) -> None:
    """Goal: unreadable metadata is not overwritten. How: garbage under one key."""
    cluster = Cluster(World(loop))
    key = epoch_metadata_key(PartitionId(0))
    garbage = VersionedValue(Version(5), b"\x05{")
    cluster.store.values[key] = garbage
    cluster.start(1)
    cluster.world.partition(2, 1)
    cluster.up(1)
    await until(lambda: 1 in cluster.leaders(), 1.0)
    reads = cluster.store.reads
    await until(lambda: loop.time() > 6, 7)
    assert cluster.store.values[key] is garbage
    assert cluster.store.reads - reads < 10


@simulated(10)
async def test_new_controller_hears_everybody_before_it_decides(loop: SimLoop) -> None:
    """Goal: a leader whose first report is late is not deposed by a new controller. How: node 2
    misses the first polls after node 1, the controller, died.
    """
    cluster = started(loop, 3, 3, 3)
    await until(lambda: cluster.is_led(3, {1, 2, 3}), 1.0)
    await until(lambda: loop.time() > 3, 4)
    of_third = [p for p, nodes in cluster.leaders().items() if nodes == [3]]
    router = cluster.world.hosts[3].fabric.router
    router.forget(GetNodeState)
    await cluster.kill(1)
    await until(lambda: loop.time() > 4, 4)
    router.on(GetNodeState, cluster.workers[3].report)
    await until(lambda: cluster.is_led(3, {2, 3}), 1.5)
    assert of_third and all(cluster.leaders()[p] == [3] for p in of_third)
    assert not {e.partition for e in cluster.controllers[2].events}.intersection(of_third)


@simulated()
async def test_a_successor_that_loses_its_replica_is_not_awaited(loop: SimLoop) -> None:
    """Goal: the working leader is appointed again at once. How: node 2 is slow to take over, and
    the partitions are reduced to one replica.
    """
    cluster = started(loop, 2, 8, 2)
    await until(lambda: cluster.is_led(8, {1, 2}), 1.0)
    leader = cluster.workers[1]
    leader.goes_on = cluster.workers[2].deaf = True
    led = [partition for partition, leads in leader.leads.items() if leads]
    for partition in led:
        cluster.pin(partition, 2)
    await until(lambda: not any(leader.instructed.values()), REREAD_S + 1)
    cluster.world.partition(8, 1, version=2)
    await until(lambda: any(cluster.replicas(p) == {1} for p in led), TAKEOVER_GRACE_S + 5)
    await until(lambda: all(leader.instructed[p] for p in led if cluster.replicas(p) == {1}), 1.0)
