"""The known corruption of a log store. Every read reports here, and `self_healing` removes what it
repairs.

None of this is stored: after a restart, the scrubber finds the corruption again.
"""

from __future__ import annotations

from typing import Final

import structlog

from restate_node.runtime.watch import Watch

logger = structlog.get_logger(__name__)

ROWS_MAX: Final = 1024
"""The most corrupted rows that are tracked. The scrubber reports further rows once the tracked rows
are restored."""
ADVICE: Final = "the node restores the records from other log servers; check its disk"


class CorruptionRepairError(Exception):
    """Corruption cannot be repaired now. The message tells the operator what to do."""


class CorruptionTracker:
    """Tracks the known corrupted rows and files of one log store."""

    def __init__(self) -> None:
        self.rows: set[bytes] = set()
        """The keys of runs with a wrong checksum."""
        self.files: str | None = None
        """Why the database cannot read a part of its files."""
        self.changes: Watch[None] = Watch(None)
        self.found = 0
        """How many times new corruption was found."""
        self._obstacle: str | None = None

    def __bool__(self) -> bool:
        return bool(self.rows) or self.files is not None

    @property
    def text(self) -> str | None:
        """A message that says what is corrupted, and what to do. None for a sound store."""
        if not self:
            return None
        extent = self.files or f"{len(self.rows)} of its batches of records cannot be read"
        return f"{extent}: {self._obstacle or ADVICE}"

    def note_row(self, key: bytes, error: Exception) -> None:
        if key not in self.rows and len(self.rows) < ROWS_MAX:
            self._note(error)
            self.rows.add(key)

    def note_files(self, error: Exception) -> None:
        if self.files is None:
            self._note(error)
            self.files = str(error)

    def note_new_files(self) -> None:
        self.files = None
        self.changes.touch()

    def note_repair(self, obstacle: CorruptionRepairError | None) -> None:
        """Record the end of a round of repairs.

        `obstacle` is the first error that has kept corruption from being repaired, or None.
        """
        text = None if obstacle is None else str(obstacle)
        if text is not None and text != self._obstacle:
            logger.warning("log store not repaired", reason=text)
        self._obstacle = text
        if not self:
            logger.info("log store repaired")
            self.changes.touch()

    def _note(self, error: Exception) -> None:
        if not self:
            logger.warning("log store damaged", reason=str(error), advice=ADVICE)
        self.found += 1
        self.changes.touch()
