"""Replica sets and leaders: each rule by table, then whole clusters that must come to rest."""

from __future__ import annotations

from collections import Counter
from dataclasses import dataclass, field, replace

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from restate_node.protocol.controller.cluster_view import (
    ClusterView,
    ProcessorMode,
    ProcessorReport,
)
from restate_node.protocol.controller.leaders import AppointLeader
from restate_node.protocol.controller.placement import (
    CompleteReconfiguration,
    Decision,
    ReconfigurePartition,
    SetInitialReplicas,
    plan,
    unplaceable,
)
from restate_node.types.ids import GenerationalNodeId, PartitionId, PlainNodeId, Version
from restate_node.types.log.replication import ReplicationProperty
from restate_node.types.nodes import Node, NodeLocation, NodesConfiguration, Role, WorkerState
from restate_node.types.partitions import (
    EpochMetadata,
    LeadershipPolicy,
    LocationAffinity,
    NodeAffinity,
    PartitionTable,
    PlacementPolicy,
)

P0 = PartitionId(0)
LEADER = ProcessorReport(ProcessorMode.LEADER, replay_active=True)
CANDIDATE = ProcessorReport(ProcessorMode.CANDIDATE, replay_active=True)
FOLLOWER = ProcessorReport(ProcessorMode.FOLLOWER, replay_active=True)
BEHIND = ProcessorReport(ProcessorMode.FOLLOWER, replay_active=False)


def life(number: int, generation: int = 1) -> GenerationalNodeId:
    return GenerationalNodeId(PlainNodeId(number), generation)


@dataclass
class Cluster:
    """A cluster that obeys: it carries out plans, and its processors follow their instructions."""

    size: int = 3
    partitions: int = 4
    replication: str | None = "2"
    locations: tuple[str, ...] = ()
    dead: set[int] = field(default_factory=set[int])
    states: dict[int, WorkerState] = field(default_factory=dict[int, WorkerState])
    epochs: dict[PartitionId, EpochMetadata] = field(
        default_factory=dict[PartitionId, EpochMetadata]
    )
    leaders: dict[PartitionId, PlainNodeId] = field(default_factory=dict[PartitionId, PlainNodeId])

    def nodes(self) -> NodesConfiguration:
        nodes = NodesConfiguration(Version(0), "c")
        for number in range(1, self.size + 1):
            node = Node(
                f"n{number}",
                life(number),
                "http://n/",
                frozenset((Role.WORKER,)),
                location=NodeLocation.parse(self.locations[number - 1] if self.locations else ""),
                worker_state=self.states.get(number, WorkerState.ACTIVE),
            )
            nodes = nodes.updated(node, None)
        return nodes

    def living(self) -> set[int]:
        return set(range(1, self.size + 1)) - self.dead

    def view(self) -> ClusterView:
        replication = self.replication and ReplicationProperty.parse(self.replication)
        statuses = {
            (node, partition): LEADER if self.leaders.get(partition) == node else FOLLOWER
            for partition, epoch in self.epochs.items()
            for node in epoch.replicas & self.living()
        }
        return ClusterView(
            nodes=self.nodes(),
            table=PartitionTable.equal_ranges(self.partitions, replication or None),
            epochs=dict(self.epochs),
            alive=frozenset(life(number) for number in self.living()),
            processors=statuses,
        )

    def obey(self, decisions: list[Decision]) -> None:
        for decision in decisions:
            epoch = self.epochs.get(decision.partition, EpochMetadata(Version(0)))
            match decision:
                case SetInitialReplicas(_, wanted):
                    epoch = epoch.set_initial_current(wanted.replication, wanted.replica_set, 1)
                case ReconfigurePartition(_, wanted):
                    epoch = epoch.reconfigure(wanted.replication, wanted.replica_set, 1)
                case CompleteReconfiguration():
                    epoch = epoch.complete()
                case AppointLeader(_, node):
                    assert node in self.living()
                    epoch = epoch.claim_leadership(life(node))
                    self.leaders[decision.partition] = node
            self.epochs[decision.partition] = epoch

    def settle(self) -> int:
        """Plan and obey until nothing is left to do; the number of rounds that did something."""
        for rounds in range(20):
            view = self.view()
            decisions = plan(view)
            if not decisions:
                return rounds
            appointed = {d.partition: d.node for d in decisions if isinstance(d, AppointLeader)}
            again = plan(replace(view, targets=appointed))
            assert all(decision in decisions for decision in again), "changed its mind"
            self.obey(decisions)
        raise AssertionError(f"no rest after 20 rounds: {plan(self.view())}")

    def sets(self) -> dict[PartitionId, frozenset[PlainNodeId]]:
        return {p: frozenset(e.placed.replica_set) for p, e in self.epochs.items() if e.placed}


def settled(**fields: object) -> Cluster:
    cluster = Cluster(**fields)  # type: ignore[arg-type]
    cluster.settle()
    return cluster


@pytest.mark.parametrize(
    ("size", "partitions", "replication"),
    [(1, 4, "1"), (3, 4, "1"), (3, 4, "2"), (3, 24, "2"), (5, 24, "3"), (9, 64, "2"), (4, 3, "4")],
)
def test_a_new_cluster_is_balanced(size: int, partitions: int, replication: str) -> None:
    """Goal: replicas and leaders are spread evenly. How: place from nothing, count."""
    cluster = settled(size=size, partitions=partitions, replication=replication)
    copies = int(replication)
    assert all(len(replicas) == copies for replicas in cluster.sets().values())
    load = Counter(node for replicas in cluster.sets().values() for node in replicas)
    counts = [load[PlainNodeId(n)] for n in range(1, size + 1)]
    assert max(counts) - min(counts) <= 1
    leading = Counter(cluster.leaders.values())
    assert set(cluster.leaders) == set(cluster.sets())
    assert max(leading.values()) <= -(-partitions // size) + 1
    assert all(cluster.leaders[p] in replicas for p, replicas in cluster.sets().items())


def test_too_few_workers_place_nothing_and_say_so() -> None:
    """Goal: the replication is not bent, and is met later.

    How: two copies on one node, then two.
    """
    cluster = Cluster(size=1, partitions=2)
    assert plan(cluster.view()) == []
    assert unplaceable(cluster.view()) == [0, 1]
    cluster.size = 2
    assert {type(d) for d in plan(cluster.view())} == {SetInitialReplicas}
    assert unplaceable(cluster.view()) == []


def test_everywhere_means_every_active_worker() -> None:
    """Goal: tables of old clusters. How: no limit; add a node; drain one."""
    cluster = settled(replication=None)
    assert set(cluster.sets().values()) == {frozenset((1, 2, 3))}
    cluster.size = 4
    cluster.settle()
    assert set(cluster.sets().values()) == {frozenset((1, 2, 3, 4))}
    cluster.states[2] = WorkerState.DRAINING
    cluster.settle()
    assert set(cluster.sets().values()) == {frozenset((1, 3, 4))}


def test_a_dead_node_is_replaced_and_only_its_partitions_move() -> None:
    """Goal: survivors stay, leaders move at once. How: kill one of four, then bring it back."""
    cluster = settled(size=4, partitions=12)
    before, leaders = cluster.sets(), dict(cluster.leaders)
    cluster.dead = {2}
    first = plan(cluster.view())
    appointed = {d.partition for d in first if isinstance(d, AppointLeader)}
    assert appointed == {p for p, leader in leaders.items() if leader == 2}
    cluster.settle()
    for partition, replicas in cluster.sets().items():
        assert 2 not in replicas
        assert len(replicas & before[partition]) >= 1
    cluster.dead = set()
    cluster.settle()
    assert 2 in Counter(n for replicas in cluster.sets().values() for n in replicas)


def test_a_restart_moves_leaders_but_no_replicas() -> None:
    """Goal: a short absence copies no partition.

    How: one of three dies, expected back or not.
    """
    cluster = settled(partitions=6)
    led = {p for p, leader in cluster.leaders.items() if leader == 1}
    cluster.dead = {1}
    absent = replace(cluster.view(), expected_back=frozenset((PlainNodeId(1),)))
    decisions = plan(absent)
    assert {type(d) for d in decisions} == {AppointLeader}
    assert {d.partition for d in decisions} == led
    assert ReconfigurePartition in {type(d) for d in plan(cluster.view())}

    cluster.partitions = 9
    placed = plan(replace(cluster.view(), expected_back=frozenset((PlainNodeId(1),))))
    sets = [d.wanted.replica_set for d in placed if isinstance(d, SetInitialReplicas)]
    assert [set(s) for s in sets] == [{2, 3}] * 3


def moves(view: ClusterView) -> dict[PartitionId, set[int]]:
    found = (one for one in plan(view) if isinstance(one, ReconfigurePartition))
    return {one.partition: set(one.wanted.replica_set) for one in found}


def test_a_partition_without_a_living_replica_waits_only_for_the_grace_period() -> None:
    """Goal: the delay prolongs no outage. How: both replicas of a partition die."""
    cluster = settled(size=5, partitions=10)
    down = cluster.sets()[P0]
    cluster.dead = set(down)
    view = replace(cluster.view(), expected_back=down)
    assert moves(replace(view, in_grace=down)) == {}
    assert moves(view)[P0].isdisjoint(down)
    assert not [p for p in moves(view) if len(cluster.sets()[p] & down) == 1]


@pytest.mark.parametrize("retiring", [1, 2])
def test_a_retirement_waits_for_no_node(retiring: int) -> None:
    """Goal: neither for the retiring node nor for another. How: drain one while N1 is down."""
    cluster = settled(size=5, partitions=10, replication="3")
    cluster.dead, cluster.states = {1}, {retiring: WorkerState.DRAINING}
    planned = moves(replace(cluster.view(), expected_back=frozenset({1})))
    held = [p for p, nodes in cluster.sets().items() if retiring in nodes]
    assert held and all(planned[p].isdisjoint({1, retiring}) for p in held)


@pytest.mark.parametrize("has_moved", [False, True])
def test_a_late_node_gets_the_partitions_whose_stores_it_has(has_moved: bool) -> None:
    """Goal: balancing copies nothing needlessly. How: it returns during or after the moves."""
    cluster = settled(partitions=24)
    before = cluster.sets()
    cluster.dead = {3}
    cluster.settle() if has_moved else cluster.obey(plan(cluster.view()))
    cluster.dead = set()
    stores = frozenset((3, p) for p, nodes in before.items() if 3 in nodes)
    view = replace(cluster.view(), processors={}, unused_stores=stores if has_moved else ())
    assert moves(replace(view, unreported=frozenset({3}))) == {}
    assert {(3, p) for p, nodes in moves(view).items() if 3 in nodes} == stores
    assert has_moved or all(nodes == before[p] for p, nodes in moves(view).items())


def test_a_dead_node_without_a_substitute_keeps_its_place() -> None:
    """Goal: no change that cannot help. How: kill one of two with two copies."""
    cluster = settled(size=2)
    before = cluster.sets()
    cluster.dead = {1}
    assert {type(d) for d in plan(cluster.view())} <= {AppointLeader}
    cluster.settle()
    assert cluster.sets() == before
    assert set(cluster.leaders.values()) == {2}


@pytest.mark.parametrize("state", [WorkerState.DRAINING, WorkerState.DISABLED])
def test_a_drained_node_owns_nothing(state: WorkerState) -> None:
    """Goal: draining ends with no replica and no leader there. How: drain one of three."""
    cluster = settled(partitions=6)
    cluster.states[1] = state
    cluster.settle()
    assert set(cluster.sets().values()) == {frozenset((2, 3))}
    assert set(cluster.leaders.values()) <= {2, 3}


def test_a_new_node_takes_its_share() -> None:
    """Goal: growth relieves the old nodes. How: one node leads all, then two join."""
    cluster = settled(size=1, partitions=12, replication="1")
    cluster.size = 3
    cluster.settle()
    load = Counter(node for replicas in cluster.sets().values() for node in replicas)
    assert sorted(load.values()) == [4, 4, 4]
    assert max(Counter(cluster.leaders.values()).values()) <= 5


def test_new_replication_goes_through_next() -> None:
    """Goal: a change of replication is a reconfiguration.

    How: from one copy to two, by steps.
    """
    cluster = settled(partitions=2, replication="1")
    cluster.replication = "2"
    decisions = plan(cluster.view())
    assert [type(d) for d in decisions] == [ReconfigurePartition, ReconfigurePartition]
    assert "from {node: 1} to {node: 2}" in decisions[0].reason
    cluster.obey(decisions)
    assert {type(d) for d in plan(cluster.view())} == {CompleteReconfiguration}
    cluster.settle()
    assert all(len(replicas) == 2 for replicas in cluster.sets().values())


def test_zones_are_respected() -> None:
    """Goal: copies are in different zones, also after a loss. How: three zones of two nodes."""
    zones = ("a.1", "a.1", "a.2", "a.2", "a.3", "a.3")
    cluster = settled(size=6, partitions=9, replication="{node: 2, zone: 2}", locations=zones)

    def zone_counts() -> set[int]:
        return {len({zones[n - 1] for n in replicas}) for replicas in cluster.sets().values()}

    assert zone_counts() == {2}
    cluster.dead = {3, 4}
    cluster.settle()
    assert zone_counts() == {2}
    assert not any(replicas & {3, 4} for replicas in cluster.sets().values())


TWO = ReplicationProperty.of_nodes(2)


def one_partition(
    statuses: dict[int, ProcessorReport],
    policy: LeadershipPolicy | None = None,
    *,
    leader: int | None = 1,
    replicas: tuple[int, ...] = (1, 2),
    targets: dict[PartitionId, PlainNodeId] | None = None,
    alive: tuple[int, ...] = (1, 2, 3),
    states: dict[int, WorkerState] | None = None,
    full: tuple[int, ...] = (),
    failing: tuple[int, ...] = (),
) -> ClusterView:
    """Partition 0 of one, two copies, with exactly these reports."""
    nodes = tuple(PlainNodeId(n) for n in replicas)
    epoch = EpochMetadata(Version(0)).set_initial_current(TWO, nodes, 1)
    if leader is not None:
        epoch = epoch.claim_leadership(life(leader))
    epoch = replace(epoch, leadership_policy=policy or LeadershipPolicy())
    epoch = replace(epoch, placement_policy=PlacementPolicy("this test is about leaders"))
    locations = ("a.1", "a.2", "b.1")
    cluster = Cluster(partitions=1, locations=locations, states=states or {})
    return replace(
        cluster.view(),
        epochs={P0: epoch},
        alive=frozenset(life(n) for n in alive),
        processors={(PlainNodeId(n), P0): status for n, status in statuses.items()},
        targets=targets or {},
        full=frozenset(PlainNodeId(n) for n in full),
        failing=frozenset(PlainNodeId(n) for n in failing),
    )


ON_2 = LeadershipPolicy(NodeAffinity(PlainNodeId(2)))
ON_A2 = LeadershipPolicy(LocationAffinity(NodeLocation("a", "2")))
FROZEN = LeadershipPolicy(freeze_reason="maintenance")


@pytest.mark.parametrize(
    ("view", "node", "reason"),
    [
        (one_partition({1: LEADER, 2: FOLLOWER}), None, ""),
        (one_partition({1: CANDIDATE, 2: FOLLOWER}), None, ""),
        (one_partition({1: BEHIND, 2: FOLLOWER}), 2, "no leader"),
        (one_partition({1: FOLLOWER, 2: BEHIND}), 1, "no leader"),
        (one_partition({2: BEHIND}, alive=(2, 3)), 2, "no leader"),
        (one_partition({}, alive=(3,)), None, ""),
        (one_partition({2: BEHIND}, leader=None), 2, "no leader"),
        # The one appointed before is on its way: do not appoint another.
        (one_partition({1: FOLLOWER, 2: FOLLOWER}, targets={P0: PlainNodeId(1)}), 1, "no leader"),
        (one_partition({1: FOLLOWER, 2: FOLLOWER}, targets={P0: PlainNodeId(2)}), 2, "no leader"),
        # Where the operator wants it, once it can take over.
        (one_partition({1: LEADER, 2: FOLLOWER}, ON_2), 2, "wanted on N2"),
        (one_partition({1: LEADER, 2: BEHIND}, ON_2), None, ""),
        (one_partition({1: LEADER, 2: CANDIDATE}, ON_2), None, ""),
        (one_partition({1: FOLLOWER, 2: FOLLOWER}, ON_2), 2, "no leader"),
        (one_partition({1: FOLLOWER, 2: BEHIND}, ON_2), 1, "no leader"),
        (one_partition({1: LEADER, 2: FOLLOWER}, ON_A2), 2, "wanted on N2"),
        # Frozen: the leader never moves, and is instructed again after a restart.
        (one_partition({1: LEADER, 2: FOLLOWER}, FROZEN), None, ""),
        (one_partition({1: FOLLOWER, 2: FOLLOWER}, FROZEN), 1, "frozen"),
        (one_partition({2: FOLLOWER}, FROZEN, alive=(2, 3)), None, ""),
        # No longer a replica, or leaving.
        (one_partition({3: LEADER, 1: FOLLOWER, 2: BEHIND}, leader=3), 1, "no longer a replica"),
        (one_partition({3: LEADER, 1: BEHIND, 2: BEHIND}, leader=3), None, ""),
        (
            one_partition({1: LEADER, 2: FOLLOWER}, states={1: WorkerState.DRAINING}),
            2,
            "takes no more",
        ),
        (
            one_partition({1: LEADER, 2: BEHIND}, states={1: WorkerState.DRAINING}),
            None,
            "",
        ),
        # A full disk: lead elsewhere if that is possible, wherever the operator wants it.
        (one_partition({1: LEADER, 2: FOLLOWER}, full=(1,)), 2, "disk of N1 is full"),
        (one_partition({1: LEADER, 2: BEHIND}, full=(1,)), None, ""),
        (one_partition({1: LEADER, 2: FOLLOWER}, full=(1, 2)), None, ""),
        (one_partition({1: LEADER, 2: FOLLOWER}, FROZEN, full=(1,)), None, ""),
        (one_partition({1: LEADER, 2: FOLLOWER}, ON_2, full=(2,)), None, ""),
        (one_partition({1: FOLLOWER, 2: BEHIND}, full=(1,)), 2, "no leader"),
        (one_partition({1: FOLLOWER}, alive=(1, 3), full=(1,)), 1, "no leader"),
        # The same for a disk that hangs. Its replica may never learn that it no longer leads.
        (one_partition({1: LEADER, 2: FOLLOWER}, failing=(1,)), 2, "disk of N1 hangs"),
        (one_partition({1: LEADER, 2: BEHIND}, failing=(1,)), None, ""),
        (one_partition({1: LEADER, 2: FOLLOWER}, full=(2,), failing=(1,)), None, ""),
        (one_partition({1: LEADER, 2: FOLLOWER}, ON_2, failing=(2,)), None, ""),
        (one_partition({1: LEADER, 2: LEADER}, leader=2, failing=(1,)), None, ""),
        (one_partition({1: FOLLOWER}, alive=(1, 3), failing=(1,)), 1, "no leader"),
        # If two nodes claim to lead, the one with the latest epoch counts.
        (
            one_partition({3: LEADER, 1: LEADER, 2: FOLLOWER}, ON_2, leader=3),
            2,
            "no longer a replica",
        ),
        (one_partition({1: LEADER, 2: LEADER}, leader=2), None, ""),
    ],
)
def test_leader_of_one_partition(view: ClusterView, node: int | None, reason: str) -> None:
    """Goal: each rule of the election. How: table of reports and policies."""
    decisions = plan(view)
    if node is None:
        assert decisions == []
        return
    (decision,) = decisions
    assert isinstance(decision, AppointLeader)
    assert decision.node == node
    assert reason in decision.reason


def test_an_overloaded_leader_gives_some_away() -> None:
    """Goal: leaders spread out by themselves, and no further than needed.

    How: all on one node.
    """
    cluster = settled(size=3, partitions=9, replication="3")
    for partition, epoch in cluster.epochs.items():
        cluster.epochs[partition] = epoch.claim_leadership(life(1))
        cluster.leaders[partition] = PlainNodeId(1)
    decisions = plan(cluster.view())
    assert len(decisions) == 9 - (3 + 1)
    assert "more than 4" in decisions[0].reason
    assert cluster.settle() == 1
    assert max(Counter(cluster.leaders.values()).values()) == 4


@pytest.mark.medium
@pytest.mark.parametrize(
    ("size", "partitions"),
    [(3, 6), (9, 18), (9, 48), pytest.param(24, 480, marks=pytest.mark.slow)],
)
def test_restarted_nodes_lead_their_share_again(size: int, partitions: int) -> None:
    """Goal: a rolling restart leaves no node without work, although none is overloaded.

    How: the leaders of each node flee in turn, while its replicas stay.
    """
    cluster = settled(size=size, partitions=partitions)
    for number in range(1, size + 1):
        cluster.dead = {number}
        cluster.obey([d for d in plan(cluster.view()) if isinstance(d, AppointLeader)])
        cluster.dead = set()
        cluster.settle()
        led = sum(node == number for node in cluster.leaders.values())
        assert led >= partitions // size - 1


def test_moves_under_way_count_as_done() -> None:
    """Goal: an overload orders each move once. How: look again before the appointed nodes lead."""
    cluster = settled(size=3, partitions=9, replication="3")
    for partition, epoch in cluster.epochs.items():
        cluster.epochs[partition] = epoch.claim_leadership(life(1))
        cluster.leaders[partition] = PlainNodeId(1)
    view = cluster.view()
    appointed = {d.partition: d.node for d in plan(view) if isinstance(d, AppointLeader)}
    assert len(appointed) == 5
    assert plan(replace(view, targets=appointed)) == []
    first = min(appointed)
    failed = {p: node for p, node in appointed.items() if p != first}
    assert len(plan(replace(view, targets=failed))) == 1


def test_no_leader_moves_for_balance_while_nodes_come_and_go() -> None:
    """Goal: a node that was away for a moment causes no second wave of moves.

    How: the others lead everything when it comes back; look at once, and later.
    """
    cluster = settled(size=3, partitions=12, replication="3")
    cluster.dead = {1}
    cluster.settle()
    cluster.dead = set()
    assert plan(replace(cluster.view(), steady=False)) == []
    assert {type(d) for d in plan(cluster.view())} == {AppointLeader}


def test_an_overload_that_cannot_be_evened_out_rests() -> None:
    """Goal: no leader goes to and fro.

    How: nine partitions pinned to two of five nodes, 5 : 4.
    """
    cluster = Cluster(size=5, partitions=9)
    pair = (PlainNodeId(1), PlainNodeId(2))
    for number in range(9):
        node = pair[number % 2]
        epoch = EpochMetadata(Version(0)).set_initial_current(TWO, pair, 1)
        epoch = epoch.with_placement_policy(PlacementPolicy("pinned"))
        cluster.epochs[PartitionId(number)] = epoch.claim_leadership(life(node))
        cluster.leaders[PartitionId(number)] = node
    assert plan(cluster.view()) == []


def test_frozen_placement_stays_but_completes() -> None:
    """Goal: an operator's set is put in place and kept. How: write next with a freeze."""
    cluster = settled(size=3, partitions=1)
    pinned = tuple(sorted(cluster.sets()[P0]))[:1]
    epoch = cluster.epochs[P0].reconfigure(ReplicationProperty.of_nodes(1), pinned, 2)
    cluster.epochs[P0] = epoch.with_placement_policy(PlacementPolicy("mine"))
    assert isinstance(plan(cluster.view())[0], CompleteReconfiguration)
    cluster.settle()
    assert cluster.sets()[P0] == frozenset(pinned)


EVENTS = st.lists(
    st.tuples(st.sampled_from(["kill", "revive", "drain", "activate"]), st.integers(1, 6)),
    max_size=8,
)


@settings(max_examples=60, derandomize=True)
@given(
    size=st.integers(1, 6),
    partitions=st.integers(1, 12),
    replication=st.sampled_from(["1", "2", "3", "{node: 2, zone: 2}"]),
    events=EVENTS,
)
@example(
    size=4,
    partitions=6,
    replication="{node: 2, zone: 2}",
    events=[("kill", 3), ("drain", 4)],
)
def test_any_cluster_comes_to_rest(
    size: int, partitions: int, replication: str, events: list[tuple[str, int]]
) -> None:
    """
    Goal: after any history an obeyed plan leads to rest, and what can have a leader has one.

    How: random clusters and events; `settle` fails if plans never end.
    """
    zones = ("a.1", "a.2", "a.3", "a.1", "a.2", "a.3")
    cluster = Cluster(size, partitions, replication, zones)
    cluster.settle()
    for name, number in events:
        match name:
            case "kill":
                cluster.dead.add(number)
            case "revive":
                cluster.dead.discard(number)
            case "drain":
                cluster.states[number] = WorkerState.DRAINING
            case _:
                cluster.states.pop(number, None)
        cluster.settle()
        for partition, replicas in cluster.sets().items():
            if replicas & cluster.living():
                assert cluster.leaders[partition] in cluster.living()
