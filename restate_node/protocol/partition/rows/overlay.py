"""Uncommitted changes that reads and scans see on top of the stored rows.

    stored  a=1  b=2  c=3
    over         b=∅       d=4
    scan    a=1       c=3  d=4

A `Transaction` has such changes, and so has a store that collects several transactions for a write.
Besides single rows, it can delete a whole range, at a cost that does not grow with its stored rows.
"""

from __future__ import annotations

from bisect import bisect_left, insort
from functools import partial
from itertools import islice
from typing import Protocol


class Scan(Protocol):
    """Reads stored rows of `[start, end)`, at least one if there is any."""

    def __call__(self, start: bytes, end: bytes, *, rows_max: int) -> list[tuple[bytes, bytes]]: ...


class Overlay:
    """Uncommitted changes on top of stored rows.

    The owner adds to `changes`, and MUST NOT remove a key.
    """

    __slots__ = ("_ordered", "changes", "cleared")

    def __init__(self) -> None:
        self.changes: dict[bytes, bytes | None] = {}
        """The changed rows by key. None deletes a row."""
        self.cleared: list[tuple[bytes, bytes]] = []
        """Ranges whose stored rows are deleted. `changes` lie over them."""
        self._ordered: list[bytes] = []
        """The keys as of the last scan. Most overlays are never scanned."""

    def clear(self, start: bytes, end: bytes) -> None:
        """Delete the rows of `[start, end)`."""
        self.changes.update(dict.fromkeys(self._between(start, end)))
        self.cleared.append((start, end))

    def is_cleared(self, key: bytes) -> bool:
        """Whether the stored row lies in a deleted range."""
        return any(start <= key < end for start, end in self.cleared)

    def scan_over(
        self, scan: Scan, start: bytes, end: bytes, rows_max: int, *, reverse: bool = False
    ) -> list[tuple[bytes, bytes]]:
        """Scan the stored rows with `scan`, and merge in the uncommitted changes.

        `reverse` means that `scan` returns the last row first.
        """
        if self.cleared:
            scan = partial(self._scan_uncleared, scan, reverse)
        while changed := self._between(start, end):
            deleted = sum(row is None for row in changed.values())
            stored = scan(start, end, rows_max=rows_max + deleted)
            if stored:
                last = stored[-1][0]
                start, end = (start, last) if reverse else (last + b"\x00", end)
                # If the scan stopped at a limit, changes beyond its last row are not next.
                beyond = self._between(start, end)
                if beyond and (len(stored) == rows_max + deleted or scan(start, end, rows_max=1)):
                    changed = {key: row for key, row in changed.items() if key not in beyond}
            rows = sorted((dict(stored) | changed).items(), reverse=reverse)
            found = [(key, row) for key, row in rows if row is not None]
            if found or not stored:
                return found[:rows_max]
        return scan(start, end, rows_max=rows_max)

    def _scan_uncleared(
        self, scan: Scan, reverse: bool, start: bytes, end: bytes, *, rows_max: int
    ) -> list[tuple[bytes, bytes]]:
        gaps: list[tuple[bytes, bytes]] = []
        for cleared_start, cleared_end in [*sorted(self.cleared), (end, end)]:
            gaps.append((start, min(cleared_start, end)))
            start = max(start, cleared_end)
        for start, end in reversed(gaps) if reverse else gaps:
            if start < end and (rows := scan(start, end, rows_max=rows_max)):
                return rows
        return []

    def _between(self, start: bytes, end: bytes) -> dict[bytes, bytes | None]:
        changes, ordered = self.changes, self._ordered
        for key in sorted(islice(reversed(changes), len(changes) - len(ordered))):
            insort(ordered, key)
        keys = ordered[bisect_left(ordered, start) : bisect_left(ordered, end)]
        return {key: changes[key] for key in keys} if keys else {}
