"""When the store of a moved partition may be deleted."""

from __future__ import annotations

from typing import Any

import pytest
from msgspec.structs import replace

from restate_node.protocol.store_cleanup import has_moved_away, is_redundant
from restate_node.types.ids import PartitionId, PlainNodeId, Version
from restate_node.types.log.offsets import Lsn
from restate_node.types.log.replication import ReplicationProperty
from restate_node.types.messages.processors import (
    DetailedRunMode,
    ProcessorStatus,
    ReplayStatus,
    RunMode,
)
from restate_node.types.partitions import EpochMetadata

N1, N2, N3, N4 = map(PlainNodeId, (1, 2, 3, 4))
TWO = ReplicationProperty.of_nodes(2)
HEALTHY = ProcessorStatus(
    PartitionId(0),
    RunMode.FOLLOWER,
    RunMode.FOLLOWER,
    DetailedRunMode.FOLLOWER,
    ReplayStatus.ACTIVE,
    0,
    applied_lsn=Lsn(12),
    durable_lsn=Lsn(9),
)


def test_only_a_complete_move_counts() -> None:
    """Goal: a store stays while replicas are missing or changing. How: the steps of a move."""
    unplaced = EpochMetadata(Version(1))
    here = unplaced.set_initial_current(TWO, (N1, N2), 0)
    leaving = here.reconfigure(TWO, (N2, N3), 0)
    moved = leaving.complete()
    moving_on = moved.reconfigure(TWO, (N3, N4), 0)
    too_few = moved.reconfigure(TWO, (N2,), 0).complete()
    epochs = (unplaced, here, leaving, moved, moving_on, too_few)
    assert [epoch for epoch in epochs if has_moved_away(epoch, N1)] == [moved]


@pytest.mark.parametrize(
    "defect",
    [
        None,
        {"durable_lsn": 8},
        {"durable_lsn": None},
        {"replay_status": ReplayStatus.CATCHING_UP},
        {"problem": "its store is being rebuilt"},
        {"differs_at_lsn": 5},
    ],
)
def test_one_doubtful_replica_keeps_the_store(defect: dict[str, Any] | None) -> None:
    """Goal: the last copy stays. How: one of two replicas is silent, behind or unhealthy."""
    doubtful = None if defect is None else replace(HEALTHY, **defect)
    assert is_redundant(Lsn(9), {N2: HEALTHY, N3: HEALTHY})
    assert not is_redundant(Lsn(9), {N2: HEALTHY, N3: doubtful})
    assert not is_redundant(Lsn(1), {N2: replace(HEALTHY, durable_lsn=None)})
