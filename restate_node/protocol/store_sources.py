"""Decides from which other replicas a replica may get its store.

A source must have caught up with the log: that shows that its store belongs to this log, and that
the log still has the records that follow it. Followers come first, because a transfer takes
processor time, and leaders serve calls.

Driven by `roles.worker.snapshots.peers`.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from restate_node.types.ids import PlainNodeId
from restate_node.types.log.offsets import Lsn
from restate_node.types.messages.processors import ProcessorStatus, ReplayStatus, RunMode

WORTH_A_TRANSFER: Final = Lsn(1000)
"""A new replica reads a shorter log from its beginning, unless that was trimmed."""


def is_sound(status: ProcessorStatus) -> bool:
    """Whether others may copy the store of this replica."""
    return status.replay_status is ReplayStatus.ACTIVE and status.problem is None


def sources(replicas: Mapping[PlainNodeId, ProcessorStatus], at_least: Lsn) -> list[PlainNodeId]:
    """The replicas that have applied that LSN, the best first."""
    found = {
        node: status.effective_mode is RunMode.LEADER
        for node, status in replicas.items()
        if is_sound(status) and (status.applied_lsn or 0) >= at_least
    }
    return sorted(found, key=lambda node: (found[node], node))
