"""Copies count hosts: each decision, for a cluster whose hosts have several members."""

from __future__ import annotations

from collections import Counter
from dataclasses import replace
from itertools import product

import pytest

from restate_node.protocol.clock_skew import shared_clocks
from restate_node.protocol.controller.cluster_view import ClusterView
from restate_node.protocol.controller.replica_sets import wanted_replica_sets
from restate_node.protocol.controller.retirement import Retirement, RetirementStep, joint_steps
from restate_node.protocol.gossip.isolation import is_cut_off
from restate_node.protocol.log.nodesets import select_nodeset
from restate_node.protocol.log.quorum import NodesetChecker
from restate_node.protocol.member_plan import MemberAction, MemberPlan, action_for, plan_members
from restate_node.types.cluster.hosts import member_name
from restate_node.types.ids import GenerationalNodeId, Version
from restate_node.types.log.replication import ReplicationProperty
from restate_node.types.log.storage_rules import shortage
from restate_node.types.nodes import (
    MEMBER_ROLES,
    Node,
    NodeLocation,
    NodesConfiguration,
    StorageState,
    WorkerState,
)
from restate_node.types.partitions import EpochMetadata, PartitionTable
from tests.protocol.log.test_quorum import STATES, subsets
from tests.protocol.log.test_rereplication import logs_of

ONE, TWO, THREE = map(ReplicationProperty.of_nodes, (1, 2, 3))
VERSION, GIB = "0.3.0+format.3", 1024**3


def cluster(hosts: str, states: str = "") -> NodesConfiguration:
    """`aab`: N1 and N2 are on the host a, and N3 is on b. Each node has a zone of its own."""
    nodes, seen = NodesConfiguration(Version(0), "c"), Counter()
    for number, (host, state) in enumerate(
        zip(hosts, states.ljust(len(hosts), "w"), strict=True), 1
    ):
        seen[host] += 1
        node = Node(
            host if seen[host] == 1 else member_name(host, seen[host]),
            GenerationalNodeId(number, 1),
            f"http://{host}:{number}/",
            MEMBER_ROLES,
            STATES.get(state, StorageState.READ_WRITE),
            NodeLocation("eu", str(number)),
            worker_state=WorkerState.ACTIVE,
            binary_version=VERSION,
        )
        nodes = nodes.updated(node, None)
        nodes = nodes.removed(node.id, None) if state == "x" else nodes
    return nodes


@pytest.mark.parametrize("replication", ["2", "3", "{zone: 2}"])
@pytest.mark.parametrize("hosts", ["aabc", "aabb", "aaab"])
def test_quorums_span_hosts_and_meet(hosts: str, replication: str) -> None:
    """Goal: a write quorum has as many hosts as copies, and later procedures find each record.
    How: all subsets, and all later states of the members.
    """
    wanted, nodes = ReplicationProperty.parse(replication), cluster(hosts)
    whole = NodesetChecker(nodes.nodes, nodes, wanted)
    every = list(subsets(whole.effective))
    writes = [found for found in every if whole.write_quorum(found)]
    assert writes == [s for s in every if len({hosts[n - 1] for n in s}) >= wanted.copies]
    for answered in every:
        assert not whole.f_majority(answered).passed or all(one & answered for one in writes)
    for states in product("wlx", repeat=4):
        later = NodesetChecker(nodes.nodes, cluster(hosts, "".join(states)), wanted)
        good = {n for n, state in enumerate(states, 1) if state == "w"}
        for answered in filter(later.proves, every):
            assert all(one & answered & good for one in writes), (states, answered)


def test_a_log_survives_the_host_with_most_of_its_members() -> None:
    """Goal: the other hosts can seal it. How: a nodeset that a move has left so."""
    nodes = cluster("aaabc")
    assert NodesetChecker(nodes.nodes, nodes, TWO).f_majority((4, 5)).passed


def test_a_nodeset_has_one_member_of_each_host() -> None:
    """Goal: the writer's own, and no second copy on one disk. How: several logs."""
    nodes = cluster("aaabbc")
    for log in range(8):
        chosen = select_nodeset(log, TWO, nodes, own=2, size_target=6).nodes
        assert chosen[0] == 2 and sorted(nodes.node(n).host for n in chosen) == list("abc")
    assert select_nodeset(0, ONE, cluster("aaa"), own=3).nodes == (3,)
    assert "3 log servers in read-write on 1 host" in select_nodeset(0, TWO, cluster("aaa")).reason
    assert shortage(THREE, cluster("aab").all_nodes()) == "available=2 hosts but replication=3"


@pytest.mark.parametrize("replication", [ONE, TWO, ReplicationProperty.parse("{zone: 2}"), None])
def test_replicas_are_on_different_hosts(replication: ReplicationProperty | None) -> None:
    """Goal: also if they were not, and all members get work. How: begin with all on one host."""
    nodes = cluster("aaabb")
    placed = EpochMetadata(Version(1)).set_initial_current(TWO, (1, 2), 1)
    alive = frozenset(node.current_generation for node in nodes.all_nodes())
    table = PartitionTable.equal_ranges(12, replication)
    view = ClusterView(nodes, table, dict.fromkeys(table.partitions, placed), alive)
    sets = [one.replica_set for one in wanted_replica_sets(view).values()]
    copies = 2 if replication is None else replication.copies
    assert [len({nodes.node(n).host for n in one}) for one in sets] == [copies] * 12
    load = Counter(node for one in sets for node in one)
    assert len(load) == 5 and max(load[n] for n in (1, 2, 3)) - min(load[n] for n in (1, 2, 3)) <= 1
    assert wanted_replica_sets(replace(view, table=PartitionTable.equal_ranges(2, THREE))) == {}


def test_a_host_retires_with_its_first_member() -> None:
    """Goal: its own members do not count as remaining, and the first is removed last."""
    nodes, table = cluster("aabc"), PartitionTable.equal_ranges(1, TWO)
    first = Retirement(
        nodes.node(1), nodes, logs_of("34", 2, 2, ended=False), table, {}, frozenset()
    )
    taker, count = joint_steps(first.with_members())[RetirementStep.REMOVAL]
    assert (taker.node.id, count, first.refusal()) == (2, 2, None)
    without_c = replace(first, dead=frozenset({4}))
    assert "available=1 nodes but replication=2" in without_c.refusal()
    assert replace(without_c, node=nodes.node(2)).refusal() is None


def test_a_large_host_has_one_vote() -> None:
    """Goal: its members do not outvote other hosts about the time, or about a split."""
    nodes = cluster("aaaabc")
    assert (shared_clocks(nodes, 5), shared_clocks(nodes, 2)) == ({2, 3, 4}, {1, 3, 4})
    assert is_cut_off(nodes, {5, 6}, [])
    assert not is_cut_off(nodes, {1, 2, 3, 4}, [])
    assert not is_cut_off(cluster("aaa"), {2, 3}, [])


@pytest.mark.parametrize(
    ("configured", "existing", "cores", "free_gib", "expected"),
    [
        (1, (), 8, 12, MemberPlan(1, (), 12 * GIB, 6 * GIB)),
        (3, (), 1, 12, MemberPlan(3, (2, 3), 6 * GIB, 3 * GIB)),
        (1, (4,), 1, 12, MemberPlan(1, (4,), 8 * GIB, 4 * GIB)),
        (None, (), 2, 12, MemberPlan(2, (2,), 8 * GIB, 4 * GIB)),
        (None, (), 8, 1, MemberPlan(1, (), GIB, GIB // 2)),
    ],
)
def test_members_share_the_memory(configured, existing, cores, free_gib, expected) -> None:
    """Goal: `auto`, and members that are left of an earlier start. How: a table."""
    assert plan_members(configured, existing, cores, free_gib * GIB) == expected


def test_only_retired_data_is_deleted() -> None:
    """Goal: no other data is deleted, and a marked member always leaves. How: all cases."""
    for wanted, known, marked, data in product((False, True), repeat=4):
        fate = action_for(is_wanted=wanted, is_in_cluster=known, is_marked=marked, has_data=data)
        assert fate is not MemberAction.DELETE or (not known and (marked or not data))
        assert (fate is MemberAction.RUN) == (wanted and not marked and (known or not data))
