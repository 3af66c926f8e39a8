"""The progress of a log server's repair, which `server_repair` reports to its callers."""

from __future__ import annotations

from dataclasses import dataclass, field
from enum import Enum
from typing import Final

import msgspec

from restate_node.protocol.log.server_repair import CopyStep
from restate_node.types.ids import LogId, LogletId
from restate_node.types.nodes import StorageState

PROBLEMS_MAX: Final = 16
PLANNED_MAX: Final = 1000


class RepairPhase(Enum):
    """The phase of a repair."""

    CLOSING = "closing"
    COPYING = "copying"
    RETURNING = "returning"
    DONE = "done"
    REFUSED = "refused"

    @property
    def is_over(self) -> bool:
        return self in (RepairPhase.DONE, RepairPhase.REFUSED)


class RepairRefused(Exception):
    """The log server cannot be repaired now. The message tells the operator why."""


class PlannedCopy(msgspec.Struct, frozen=True):
    """A copy that a dry run would have made."""

    log: LogId
    loglet: LogletId
    step: CopyStep


@dataclass(slots=True)
class RepairProgress:
    """How far the repair of a log server is. Only the repair writes it; any task may read it."""

    dry_run: bool
    before: StorageState
    phase: RepairPhase = RepairPhase.CLOSING
    loglets_total: int = 0
    loglets_done: int = 0
    records_total: int = 0
    records_checked: int = 0
    records_copied: int = 0
    """In a dry run: records that a repair would copy."""
    bytes_copied: int = 0
    vote_restored: bool = False
    """In a dry run: whether a repair would restore the node's metadata vote."""
    closed: list[LogId] = field(default_factory=list[LogId])
    """Logs that the repair moved off the node. In a dry run: logs that it would move."""
    problems: list[str] = field(default_factory=list[str])
    planned: list[PlannedCopy] = field(default_factory=list[PlannedCopy])

    def refuse(self, problem: str) -> None:
        """Record a problem that makes the repair fail. Only the first `PROBLEMS_MAX` are kept."""
        if problem not in self.problems and len(self.problems) < PROBLEMS_MAX:
            self.problems.append(problem)

    def plan(self, copy: PlannedCopy) -> None:
        """Record a copy that a dry run would make. Only the first `PLANNED_MAX` are listed."""
        self.records_copied += copy.step.tail - copy.step.first
        if len(self.planned) < PLANNED_MAX:
            self.planned.append(copy)
