"""How a node divides its memory: each component that needs much of it has a share.

    share           part of it    at most           used by
    payloads        1/4                             large bodies, journals and results, which wait
                                                    for each other (`runtime.memory_budget`)
    queries         1/3           8 GiB             processes of SQL queries (`roles.admin.sql`)
    record cache    1/16          an option         records that readers may want soon
    stores          1/16          an option         caches and write buffers of RocksDB
    state cache     1/128         16 MiB            small state of objects, and their inboxes
    free heap       1/8           256 MiB           the next large message
    the rest        1/7                             the program, connections, small messages

Invariant: the shares never exceed the whole. Snapshots need none: they move in pieces of 2 MiB, of
few files at a time.

`node.process` measures the memory, and `node.core` hands out the shares.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

MEBIBYTE: Final = 1024 * 1024
QUERY_BYTES_MIN: Final = 128 * MEBIBYTE
"""A query process with less memory cannot answer at all."""
QUERY_BYTES_USUAL: Final = 320 * MEBIBYTE
"""More queries run at a time only if each has as much: with less, large sorts and joins fail."""
QUERY_BYTES_MAX: Final = 1024 * MEBIBYTE
QUERIES_MAX: Final = 8
STORES_BYTES_MAX: Final = 72 * MEBIBYTE
FREE_HEAP_BYTES_MAX: Final = 256 * MEBIBYTE
STATE_CACHE_BYTES_MAX: Final = 16 * MEBIBYTE


@dataclass(frozen=True, slots=True)
class MemoryQuotas:
    """The size of each share, in bytes."""

    payloads: int
    query: int
    """The share of one query."""
    queries_max: int
    """How many queries may run at a time."""
    record_cache: int
    block_cache: int
    write_buffers: int
    free_heap: int
    state_cache: int

    @classmethod
    def of(cls, free_bytes: int, stores_bytes_max: int = STORES_BYTES_MAX) -> MemoryQuotas:
        """Divide `free_bytes`, the memory that is available to the node when it starts."""
        queries_bytes = free_bytes // 3
        queries_max = min(max(queries_bytes // QUERY_BYTES_USUAL, 1), QUERIES_MAX)
        stores_bytes = min(free_bytes // 16, stores_bytes_max)
        return cls(
            payloads=free_bytes // 4,
            query=min(queries_bytes // queries_max, QUERY_BYTES_MAX),
            queries_max=queries_max if queries_bytes >= QUERY_BYTES_MIN else 0,
            record_cache=free_bytes // 16,
            block_cache=stores_bytes // 9,
            write_buffers=stores_bytes // 9 * 8,
            free_heap=min(free_bytes // 8, FREE_HEAP_BYTES_MAX),
            state_cache=min(free_bytes // 128, STATE_CACHE_BYTES_MAX),
        )
