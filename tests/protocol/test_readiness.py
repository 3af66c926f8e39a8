"""When a node is ready, as a table: N3 of a sound cluster, one change, and its first obstacle."""

from __future__ import annotations

from dataclasses import replace

import pytest

from restate_node.protocol.readiness import StartProgress, obstacles
from restate_node.types.ids import GenerationalNodeId
from restate_node.types.log.chains import Logs, ProviderConfiguration, ProviderKind
from restate_node.types.log.replication import ReplicationProperty
from restate_node.types.nodes import (
    MetadataServerState,
    Node,
    NodesConfiguration,
    Role,
    StorageState,
)
from restate_node.types.partitions import PartitionTable

TWO = ReplicationProperty.of_nodes(2)
NODES = {
    n: Node(f"n{n}", GenerationalNodeId(n, 1), "", frozenset(Role), StorageState.READ_WRITE)
    for n in (1, 2, 3)
}
ME = NODES[3]
SOUND = StartProgress(
    ME,
    NodesConfiguration(1, "c", NODES),
    Logs(1, configuration=ProviderConfiguration(ProviderKind.REPLICATED, TWO, 0)),
    PartitionTable.equal_ranges(1, TWO),
    running_s=1,
    dead=set(),
    reached_by={1, 2},
    votes=True,
    leaders={0: NODES[1].current_generation},
    behind=set(),
)
STANDBY = replace(ME, metadata_server_state=MetadataServerState.STANDBY)
ROWS = {
    "sound": ({}, None),
    "a peer does not reach it": ({"reached_by": {1}}, "[N2] cannot reach"),
    "that peer is dead": ({"reached_by": {1}, "dead": {2}}, None),
    "no vote": ({"votes": False}, "does not vote"),
    "a standby": ({"votes": False, "me": STANDBY}, None),
    "no metadata server": ({"votes": False, "me": replace(ME, roles={Role.WORKER})}, None),
    "lost data": ({"me": replace(ME, storage_state=StorageState.DATA_LOSS)}, "repair --node N3"),
    "forced to read-write": ({"awaits_repair": True}, "repair --node N3"),
    "behind for an hour": ({"behind": {0}, "running_s": 3600}, "not caught up in 1 partition"),
    "an election": ({"leaders": {}}, "have a leader"),
    "no partitions yet": ({"table": PartitionTable(0)}, "have a leader"),
    "a stuck partition": ({"leaders": {}, "behind": {0}, "running_s": 60}, None),
    "too few nodes for a leader": ({"leaders": {}, "behind": {0}, "dead": {1, 2}}, None),
}


@pytest.mark.parametrize(("changes", "expected"), ROWS.values(), ids=ROWS)
def test_obstacles(changes: dict, expected: str | None) -> None:
    """Goal: it waits for all that can happen, and for nothing else. How: the table."""
    found = next(obstacles(replace(SOUND, **changes)), None)
    assert found is None if expected is None else expected in found
