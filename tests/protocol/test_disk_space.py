"""When a node takes new work, by the space on its disk."""

from __future__ import annotations

import pytest

from restate_node.protocol.disk_space import (
    RESERVE_BYTES_MAX,
    crowds_disk,
    disks_blocking_partition,
    is_short,
    reserve_bytes,
    room_needed,
)
from restate_node.types.ids import (
    GenerationalNodeId,
    LogId,
    PlainNodeId,
    SegmentIndex,
    Version,
    loglet_id,
)
from restate_node.types.log.chains import ReplicatedParams, ReplicatedSegment
from restate_node.types.log.offsets import Lsn
from restate_node.types.log.replication import ReplicationProperty
from restate_node.types.nodes import Node, NodesConfiguration, Role, StorageState

GIB = 1024**3


def test_the_reserve_is_a_small_part_of_any_disk() -> None:
    """Goal: small containers keep their disk. How: a large disk, a small one, none."""
    assert reserve_bytes(100 * GIB) == RESERVE_BYTES_MAX
    assert reserve_bytes(100_000_000) == 5_000_000
    assert reserve_bytes(0) == 0


def test_a_node_does_not_change_its_mind_at_the_limit() -> None:
    """Goal: the file fits again before there is new work, and work again leaves a reserve. How:
    compare both limits with the size of the file.
    """
    closes, opens = room_needed(10, had_room=True), room_needed(10, had_room=False)
    assert closes > 10 and opens - 10 >= closes


@pytest.mark.parametrize(
    ("full", "blocking"),
    [
        pytest.param({4}, {4}, id="the leader"),
        pytest.param({3}, set(), id="the others can store"),
        pytest.param({2, 3}, {2, 3}, id="one cannot store two copies"),
        pytest.param({5}, set(), id="another node"),
    ],
)
def test_full_disks_keep_a_partition_from_new_work(full: set[int], blocking: set[int]) -> None:
    """Goal: calls that would wait for space are refused, and no others. How: N4 leads, and two
    of N1, N2 and N3 must store each record.
    """
    nodes = NodesConfiguration(Version(0), "c")
    for number in range(1, 6):
        life, roles = GenerationalNodeId(PlainNodeId(number), 1), frozenset((Role.LOG_SERVER,))
        node = Node(f"n{number}", life, "http://n/", roles, StorageState.READ_WRITE)
        nodes = nodes.updated(node, None)
    loglet, members = loglet_id(LogId(0), SegmentIndex(0)), tuple(map(PlainNodeId, (1, 2, 3)))
    leader = GenerationalNodeId(PlainNodeId(4), 1)
    params = ReplicatedParams(loglet, leader, ReplicationProperty.of_nodes(2), members)
    tail = ReplicatedSegment(Lsn(1), SegmentIndex(0), params)
    disks = {PlainNodeId(number) for number in full}
    assert disks_blocking_partition(leader.id, tail, nodes, disks) == blocking


@pytest.mark.parametrize(
    ("store_gib", "room_gib", "crowds"),
    [
        (40, 60, False),
        (50, 50, True),
        (5, 6, False),
        (5, 4, True),
        (0.01, 0, False),
        (300, 90, False),
    ],
)
def test_stores_crowd_a_disk_if_they_exceed_its_room(
    store_gib: float, room_gib: float, crowds: bool
) -> None:
    """Goal: logs are trimmed early only if that matters. How: a table for a disk of 100 GiB."""
    gib = 1024**3
    assert crowds_disk(int(store_gib * gib), int(room_gib * gib), 100 * gib) == crowds


@pytest.mark.parametrize(
    ("disk_bytes", "enough_bytes"), [(1000, 200), (50 * GIB, 5 * GIB), (1000 * GIB, 10 * GIB)]
)
def test_when_a_disk_is_short(disk_bytes: int, enough_bytes: int) -> None:
    """Goal: below four reserves, a tenth, or 10 GiB. How: both sides of each limit."""
    assert is_short(enough_bytes - 1, disk_bytes) and not is_short(enough_bytes, disk_bytes)
