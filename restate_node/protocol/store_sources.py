"""Decides from which other replicas a replica may get its store.

A source must have caught up with the log: that shows that its store belongs to this log, and that
the log still has the records that follow it. Followers come first, because a transfer takes
CPU time, and leaders serve calls. While replicas differ, any of them may be the wrong one, so
only an operator can make one a source.

Driven by `roles.worker.snapshots.checkpoint_client`.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from restate_node.types.ids import PlainNodeId
from restate_node.types.log.offsets import Lsn
from restate_node.types.messages.processors import ProcessorStatus, ReplayStatus, RunMode

WORTH_A_TRANSFER: Final = Lsn(1000)
"""The length of a log from which a new replica copies a store. It reads a shorter log from its
beginning, unless that was trimmed."""


def is_sound(status: ProcessorStatus, *, is_chosen: bool = False) -> bool:
    """Whether a replica is healthy enough for others to copy its store.

    `is_chosen` means that an operator has named it, so it may even differ from other replicas.
    """
    is_trusted = is_chosen or status.differs_at_lsn is None
    return status.replay_status is ReplayStatus.ACTIVE and status.problem is None and is_trusted


def sources(
    replicas: Mapping[PlainNodeId, ProcessorStatus],
    at_least: Lsn,
    chosen: PlainNodeId | None = None,
) -> list[PlainNodeId]:
    """The replicas that can supply a store with the LSN `at_least`, followers first.

    With `chosen`, only that node is considered.
    """
    found = {
        node: status.effective_mode is RunMode.LEADER
        for node, status in replicas.items()
        if chosen in (None, node)
        and is_sound(status, is_chosen=node == chosen)
        and (status.applied_lsn or 0) >= at_least
    }
    return sorted(found, key=lambda node: (found[node], node))
