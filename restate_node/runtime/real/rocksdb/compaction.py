"""A manual compaction that reports its failure, which RocksDB's C API drops.

Driven by `store` and `blobs`, on a thread.
"""

from __future__ import annotations

from typing import Final

from rocksdict import CompactOptions, Rdict

_FAILURES: Final = "rocksdb.background-errors"


def compact(
    database: Rdict,
    rows: Rdict,
    start: bytes | None,
    end: bytes | None,
    options: CompactOptions | None = None,
) -> None:
    """Merge the files of a column that overlap the range. Blocks. Raises plain exceptions."""
    failures = database.property_int_value(_FAILURES)
    rows.compact_range(start, end, options or CompactOptions())
    rows.flush(True)  # If an error has stopped the database, this raises it.
    if database.property_int_value(_FAILURES) != failures:
        raise OSError(f"it failed: check the free space, and see {database.path()}/LOG")
