"""Decides whether a node has enough disk space for new work.

Databases stop in the middle of a write when a disk is completely full. So a node stops accepting
new work earlier. It also keeps a reserved file, and deletes it to finish the work that it has:

    room = free space + reserved file
    below 2 reserves    no new work, and the reserved file is deleted
    from 3 reserves on  new work, and the file is created again

Between these limits nothing changes. Otherwise a node at the limit would switch with every call.

Before that, a node frees what it can. If its log store is larger than the rest of its room, its own
leaders trim at once. It asks all other leaders to do so too, unless its disk would be full even
without the log. If its disk is nearly full, it compacts its stores.

While a node's disk is full, new log segments avoid its log server if the replication allows it. If
its partitions have no other replicas, calls through other nodes get 503, too. Callers still get the
results of earlier calls.

Driven by `node.health.disk_space_monitor`. Each node reports its state by gossip
(`protocol.gossip.detector`). So `cluster.partition_client` can check on every ingress which
partitions accept no new work.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import Final

from restate_node.protocol.log.quorum import NodesetChecker
from restate_node.types.ids import PlainNodeId
from restate_node.types.log.chains import ReplicatedParams, ReplicatedSegment, Segment
from restate_node.types.nodes import NodesConfiguration

RESERVE_BYTES_MAX: Final = 64 * 1024 * 1024
"""The largest size of the reserved file. Databases write about as much to empty their memory
tables."""
RESERVE_PART: Final = 20
"""Divides the size of a small disk: only a twentieth of it is reserved."""
LOW_SHARE: Final = 0.1
LOW_BYTES: Final = 10 * 1024**3
"""With this much free space, no disk counts as nearly full, however large it is."""


def is_low(free_bytes: int, disk_bytes: int) -> bool:
    """Whether a disk is nearly full."""
    return free_bytes < min(LOW_BYTES, LOW_SHARE * disk_bytes)


def reserve_bytes(disk_bytes: int) -> int:
    """The size of the reserved file on a disk of this size."""
    return min(RESERVE_BYTES_MAX, disk_bytes // RESERVE_PART)


def room_needed(reserved_bytes: int, *, had_room: bool) -> int:
    """The free disk space that a node needs to accept new work."""
    return reserved_bytes * (2 if had_room else 3)


def crowds_disk(store_bytes: int, room_bytes: int, disk_bytes: int) -> bool:
    """Whether the stores would fill the disk if they doubled, and are large enough to matter."""
    reserve = reserve_bytes(disk_bytes)
    used_bytes = min(store_bytes, disk_bytes - room_bytes)  # A file system may compress them.
    return used_bytes > max(room_bytes - room_needed(reserve, had_room=True), reserve // 4)


def trim_gives_room(log_bytes: int, room_bytes: int, disk_bytes: int, *, has_room: bool) -> bool:
    """Whether a node would accept new work if its log store were empty."""
    return room_bytes + log_bytes >= room_needed(reserve_bytes(disk_bytes), had_room=has_room)


def is_short(room_bytes: int, disk_bytes: int) -> bool:
    """Whether a disk is nearly full, or so small that it is full before it counts as `is_low`."""
    return is_low(room_bytes, disk_bytes) or room_bytes < 4 * reserve_bytes(disk_bytes)


def disks_blocking_log(
    params: ReplicatedParams, nodes: NodesConfiguration, full: Collection[PlainNodeId]
) -> frozenset[PlainNodeId]:
    """The nodes of a nodeset with full disks, if the others cannot store a record."""
    nodeset = frozenset(params.nodeset)
    others = nodeset.difference(full)
    can_write = NodesetChecker(nodeset, nodes, params.replication).write_quorum(others)
    return frozenset() if can_write else nodeset - others


def disks_blocking_partition(
    leader: PlainNodeId,
    tail: Segment | None,
    nodes: NodesConfiguration,
    full: Collection[PlainNodeId],
) -> frozenset[PlainNodeId]:
    """The nodes whose full disks stop a partition from accepting new work.

    `tail` is the last segment of the partition's log.
    """
    if leader in full:
        return frozenset((leader,))
    if not isinstance(tail, ReplicatedSegment):
        return frozenset()
    return disks_blocking_log(tail.params, nodes, full)
