"""Which replicas may send their stores."""

from __future__ import annotations

from restate_node.protocol.store_sources import sources
from restate_node.types.messages.processors import (
    DetailedRunMode,
    ProcessorStatus,
    ReplayStatus,
    RunMode,
)


def status(applied: int, mode=RunMode.FOLLOWER, replay=ReplayStatus.ACTIVE, problem=None):
    return ProcessorStatus(
        0, mode, mode, DetailedRunMode.FOLLOWER, replay, 0, applied_lsn=applied, problem=problem
    )


def test_sound_followers_come_before_the_leader() -> None:
    """Goal: no replica that is behind or has a problem is copied. How: one of each kind."""
    replicas = {
        1: status(9, RunMode.LEADER),
        2: status(9, replay=ReplayStatus.CATCHING_UP),
        3: status(9, problem="damaged"),
        4: status(7),
        5: status(8),
    }
    assert sources(replicas, 8) == [5, 1]
