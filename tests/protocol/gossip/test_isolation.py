"""When node 1 of five is cut off."""

from __future__ import annotations

import pytest

from restate_node.protocol.gossip.isolation import is_cut_off
from restate_node.types.ids import LogId, SegmentIndex, Version, loglet_id
from restate_node.types.log.chains import ReplicatedParams, ReplicatedSegment
from restate_node.types.log.offsets import Lsn
from restate_node.types.log.replication import ReplicationProperty
from restate_node.types.nodes import Node, NodesConfiguration, Role, StorageState
from tests.protocol.gossip.gossip_cluster import life

ROLES = frozenset({Role.LOG_SERVER})
NODES = NodesConfiguration(
    Version(1),
    "test",
    {
        n: Node(f"n{n}", life(n), f"http://n{n}", ROLES, storage_state=StorageState.READ_WRITE)
        for n in range(1, 6)
    },
)


def tail(sequencer: int, *nodeset: int) -> ReplicatedSegment:
    loglet, replication = loglet_id(LogId(0), SegmentIndex(0)), ReplicationProperty.of_nodes(2)
    params = ReplicatedParams(loglet, life(sequencer), replication, nodeset)
    return ReplicatedSegment(Lsn(1), SegmentIndex(0), params)


@pytest.mark.parametrize(
    ("missing", "led", "expected"),
    [
        pytest.param(set(), [], False, id="no leaders yet"),
        pytest.param({4, 5}, [], False, id="with the majority, during a fail-over"),
        pytest.param({3, 4, 5}, [], True, id="no leader is left"),
        pytest.param({3, 4, 5}, [(2, tail(2, 1, 2, 3))], False, id="one partition works"),
        pytest.param({3, 4, 5}, [(3, tail(2, 1, 2, 3))], True, id="its leader is missing"),
        pytest.param({3, 4, 5}, [(2, tail(3, 1, 2, 3))], True, id="its sequencer is missing"),
        pytest.param({3, 4, 5}, [(2, tail(2, 2, 3, 4))], True, id="a copy is missing"),
    ],
)
def test_a_minority_is_cut_off_unless_it_serves(missing, led, expected: bool) -> None:
    """Goal: a node gives up only if it is of no use. How: a table."""
    assert is_cut_off(NODES, missing, led) is expected
