"""Decides when a node may delete its store of a partition that has moved to other nodes.

The log may be trimmed, so that store can be the last copy of its rows (P18). It stays until the
move is complete, and each replica is healthy, has caught up, and has at least as much on its disk.

Two nodes never rely on each other: only a running replica reports a status, and a node asks only
after its own replica has stopped.

Driven by `roles.worker.replica.store_cleanup`.
"""

from __future__ import annotations

from collections.abc import Mapping

from restate_node.protocol.store_sources import is_sound
from restate_node.types.ids import PlainNodeId
from restate_node.types.log.offsets import Lsn
from restate_node.types.messages.processors import ProcessorStatus
from restate_node.types.partitions import EpochMetadata


def has_moved_away(epoch: EpochMetadata, me: PlainNodeId) -> bool:
    """Whether the partition has all its replicas on other nodes, and is not moving."""
    placed = epoch.placed
    if placed is None or epoch.next is not None or me in placed.replica_set:
        return False
    return len(placed.replica_set) >= placed.replication.copies


def is_redundant(applied: Lsn, replicas: Mapping[PlainNodeId, ProcessorStatus | None]) -> bool:
    """Whether this node's store is redundant, because all replicas are durable up to `applied`.

    A status of None means that a replica has not answered.
    """
    return bool(replicas) and all(
        status is not None and is_sound(status) and (status.durable_lsn or 0) >= applied
        for status in replicas.values()
    )
