"""Reads rows on a thread, so that the loop then finds them in the page cache.

Of rocksdict's reads, only that of a list of keys releases the interpreter lock. The trip to a
thread costs more than a read from memory. So it is made only while reads reach the disk, which the
kernel counts for each thread.

Driven by `store`.
"""

from __future__ import annotations

import resource
from collections.abc import Sequence
from contextlib import suppress
from typing import Final

from restate_node.runtime.real.rocksdb.column_family import ColumnFamilyScanner

TRIPS_PER_DISK_READ: Final = 16
_OWN: Final[int] = getattr(resource, "RUSAGE_THREAD", resource.RUSAGE_SELF)


def _blocks_read() -> int:
    return resource.getrusage(_OWN).ru_inblock


class Prefetcher:
    """Prefetches rows of one store, and tracks whether they are likely to miss the page cache."""

    def __init__(self) -> None:
        self._loop_blocks = _blocks_read()
        self._trips_left = 0

    def pays(self) -> bool:
        """Whether a prefetch is worthwhile. Call it on the loop.

        It is worthwhile if the loop or a prefetch has recently read from the disk.
        """
        if (blocks := _blocks_read()) != self._loop_blocks:
            self._loop_blocks, self._trips_left = blocks, TRIPS_PER_DISK_READ
        self._trips_left = max(-1, self._trips_left - 1)
        return self._trips_left >= 0

    def read(self, family: ColumnFamilyScanner, keys: Sequence[bytes]) -> None:
        """Read the rows, to bring them into the page cache. Blocks."""
        blocks = _blocks_read()
        with suppress(Exception):  # The read on the loop reports it.
            family.rows.get([family.prefix + key for key in keys])
        if _blocks_read() != blocks:
            self._trips_left = TRIPS_PER_DISK_READ
