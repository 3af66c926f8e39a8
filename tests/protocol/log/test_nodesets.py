"""Nodeset selection: size, preferences, spread over places, stability."""

from __future__ import annotations

from collections import Counter

import pytest
from hypothesis import given
from hypothesis import strategies as st

from restate_node.protocol.log.nodesets import (
    Nodeset,
    PlacementFailure,
    nodeset_size,
    select_nodeset,
)
from restate_node.protocol.log.quorum import NodesetChecker
from restate_node.types.ids import GenerationalNodeId, LogId, PlainNodeId, Version
from restate_node.types.log.replication import ReplicationProperty
from restate_node.types.nodes import (
    Node,
    NodeLocation,
    NodesConfiguration,
    Role,
    StorageState,
)


def cluster(
    *locations: str, states: dict[int, StorageState] | None = None, role: Role = Role.LOG_SERVER
) -> NodesConfiguration:
    nodes = NodesConfiguration(Version(0), "c")
    for number, location in enumerate(locations, start=1):
        node = Node(
            f"n{number}",
            GenerationalNodeId(PlainNodeId(number), 1),
            "http://n/",
            frozenset((role,)),
            (states or {}).get(number, StorageState.READ_WRITE),
            NodeLocation.parse(location),
        )
        nodes = nodes.updated(node, None)
    return nodes


def chosen(log: int, replication: str, nodes: NodesConfiguration, **options: object) -> set[int]:
    choice = select_nodeset(LogId(log), ReplicationProperty.parse(replication), nodes, **options)  # type: ignore[arg-type]
    assert isinstance(choice, Nodeset), choice
    assert len(set(choice.nodes)) == len(choice.nodes)
    return set(choice.nodes)


@pytest.mark.parametrize(
    ("replication", "configured", "size"),
    [("1", 0, 2), ("2", 0, 3), ("3", 0, 5), ("2", 4, 4), ("2", 1000, 128), ("200", 0, 128)],
)
def test_size(replication: str, configured: int, size: int) -> None:
    """Goal: the target size. How: table."""
    assert nodeset_size(ReplicationProperty.parse(replication), configured) == size


def test_only_read_write_log_servers_are_chosen() -> None:
    """Goal: other states and roles are never chosen. How: five nodes of which three will do."""
    states = {1: StorageState.READ_ONLY, 4: StorageState.DATA_LOSS}
    assert chosen(1, "2", cluster("", "", "", "", "", states=states)) == {2, 3, 5}
    assert chosen(1, "2", cluster("", "", "", ""), excluded=[PlainNodeId(2)]) == {1, 3, 4}
    workers = cluster("", "", "", role=Role.WORKER)
    refused = select_nodeset(LogId(1), ReplicationProperty.of_nodes(1), workers)
    assert isinstance(refused, PlacementFailure)


@pytest.mark.parametrize(
    ("full", "expected"),
    [
        pytest.param((1,), {2, 3, 4}, id="another one takes its place"),
        pytest.param((1, 2), {3, 4}, id="fewer are enough"),
        pytest.param((1, 2, 3), {1, 2, 3}, id="one is not enough"),
    ],
)
def test_full_disks_are_avoided(full: tuple[int, ...], expected: set[int]) -> None:
    """Goal: new segments do not need a log server that confirms nothing, if the replication allows
    it. How: four log servers, of which the first three were nodes.
    """
    nodes = cluster("", "", "", "")
    assert chosen(0, "2", nodes, own=1, previous=(1, 2, 3), full=full) == expected


def test_too_few_candidates() -> None:
    """Goal: the replication property is never bent. How: too few nodes, then too few zones."""
    for replication, nodes in (
        ("3", cluster("", "")),
        ("{node: 2, zone: 2}", cluster("a.1", "a.1", "a.1")),
        ("{node: 3, zone: 2}", cluster("a.1", "a.2")),
    ):
        refused = select_nodeset(LogId(0), ReplicationProperty.parse(replication), nodes)
        assert isinstance(refused, PlacementFailure)
        assert "add log servers" in refused.reason
    assert chosen(0, "2", cluster("", "")) == {1, 2}


def test_own_node_first_then_previous_members() -> None:
    """Goal: preferences win over the hash.

    How: every log, with own node and previous nodes.
    """
    nodes = cluster(*[""] * 9)
    previous = (PlainNodeId(7), PlainNodeId(8))
    for log in range(30):
        assert chosen(log, "2", nodes, own=PlainNodeId(9), previous=previous) == {7, 8, 9}
        choice = select_nodeset(
            LogId(log), ReplicationProperty.of_nodes(2), nodes, own=PlainNodeId(5)
        )
        assert isinstance(choice, Nodeset)
        assert choice.nodes[0] == 5


def test_logs_spread_over_the_cluster() -> None:
    """Goal: no node carries far more than others. How: count nodes over many logs."""
    nodes = cluster(*[""] * 8)
    load = Counter(node for log in range(400) for node in chosen(log, "2", nodes))
    assert set(load) == set(range(1, 9))
    assert max(load.values()) < 1.5 * min(load.values())


ZONES = ["r.a", "r.b", "r.c"]


@pytest.mark.parametrize(
    ("replication", "locations", "logs", "least", "most"),
    [
        ("{zone: 2}", ZONES * 3, 9, 3, 3),
        ("{zone: 2}", ZONES * 3, 48, 15, 17),
        ("{zone: 2}", sorted(ZONES * 3), 45, 15, 15),
        ("{zone: 2}", ZONES * 8, 24, 3, 3),
        ("{zone: 2}", ZONES * 17, 1020, 60, 60),
        ("{node: 3, zone: 2}", ZONES * 4, 48, 24, 24),
        ("2", [""] * 5, 25, 15, 15),
        ("2", [""] * 9, 48, 15, 17),
        ("3", [""] * 12, 24, 10, 10),
    ],
)
def test_writers_spread_their_logs_evenly(
    replication: str, locations: list[str], logs: int, least: int, most: int
) -> None:
    """Goal: all log servers have the same load, although no writer knows the choices of another.
    How: the nodes lead the logs in turn.
    """
    nodes, uses = cluster(*locations), [Counter[int]() for _ in locations]
    for log in range(logs):
        writer = log % len(locations)
        uses[writer].update(chosen(log, replication, nodes, own=writer + 1, use=uses[writer]))
    load = sum(uses, Counter[int]())
    assert len(load) == len(locations)
    assert least <= min(load.values()) <= max(load.values()) <= most


def test_the_successors_of_a_zone_share_its_logs() -> None:
    """Goal: retiring nodes do not send all writers to the same successor. How: each of the six
    other nodes moves a log off N1, N4 and N7.
    """
    retiring = dict.fromkeys((1, 4, 7), StorageState.READ_ONLY)
    nodes = cluster(*ZONES * 3, *["r.a"] * 3, states=retiring)
    load = Counter[int]()
    for writer in (2, 3, 5, 6, 8, 9):
        load.update(chosen(writer, "{zone: 2}", nodes, own=writer))
    assert [load[successor] for successor in (10, 11, 12)] == [2, 2, 2]


@pytest.mark.parametrize(
    ("replication", "locations", "sizes"),
    [
        ("{node: 3, zone: 2}", ["a.1"] * 4 + ["a.2"] * 4 + ["a.3"] * 4, {2: 3}),
        ("{node: 3, zone: 2}", ["a.1"] * 9 + ["a.2"] * 3, {3: 2}),
        ("{node: 2, zone: 2}", ["a.1", "a.2", "a.3"], {1: 3}),
        # Many zones: two each, or the copies would not fit where only two zones are left.
        ("{node: 3, zone: 2}", [f"a.{zone}" for zone in range(6)] * 3, {2: 6}),
        ("{node: 3, zone: 2}", ["a.1"] * 4 + ["a.2"], {3: 1, 1: 1}),
    ],
)
def test_zones_give_equal_shares(
    replication: str, locations: list[str], sizes: dict[int, int]
) -> None:
    """Goal: losing any one zone hurts equally. How: count nodes by zone."""
    nodes = cluster(*locations)
    members = chosen(3, replication, nodes)
    by_zone = Counter(locations[n - 1] for n in members)
    assert Counter(by_zone.values()) == sizes


@given(
    st.lists(st.sampled_from(["a.1", "a.2", "b.1", "b.2", ""]), min_size=1, max_size=10),
    st.sampled_from(
        [
            "1",
            "2",
            "3",
            "{zone: 2}",
            "{node: 3, zone: 2}",
            "{node: 2, region: 2}",
            "{node: 4, zone: 3, region: 2}",
        ]
    ),
    st.integers(0, 10),
    st.integers(0, 6),
    st.lists(st.integers(1, 10)),
)
def test_sound_and_stable(
    locations: list[str], replication: str, own: int, size: int, used: list[int]
) -> None:
    """Goal: the result holds a quorum and is kept.

    How: any cluster; choose, then choose again when the nodes are the most used.
    """
    nodes = cluster(*locations)
    parsed, log, me = ReplicationProperty.parse(replication), LogId(4), PlainNodeId(own)
    first = select_nodeset(log, parsed, nodes, size_target=size, own=me, use=Counter(used))
    whole = NodesetChecker(nodes.nodes, nodes, parsed)
    assert isinstance(first, Nodeset) == whole.write_quorum(nodes.nodes)
    if isinstance(first, Nodeset):
        again = select_nodeset(
            log,
            parsed,
            nodes,
            size_target=size,
            own=me,
            previous=first.nodes,
            use=Counter(first.nodes),
        )
        assert isinstance(again, Nodeset)
        assert set(again.nodes) == set(first.nodes)
