"""Shares of a node's memory: together they fit, on every machine."""

from __future__ import annotations

import pytest

from restate_node.protocol.memory_quotas import MEBIBYTE, MemoryQuotas


@pytest.mark.parametrize(
    ("free_mib", "queries_max", "query_mib", "write_buffers_mib"),
    [
        (128, 0, 42, 7),
        (420, 1, 140, 23),
        (960, 1, 320, 53),
        (1980, 2, 330, 64),
        (8 * 1024, 8, 341, 64),
        (512 * 1024, 8, 1024, 64),
    ],
)
def test_shares(free_mib: int, queries_max: int, query_mib: int, write_buffers_mib: int) -> None:
    """Goal: a small container has less of everything, and its sum is below the whole."""
    free_bytes = free_mib * MEBIBYTE
    shares = MemoryQuotas.of(free_bytes)
    assert shares.queries_max == queries_max
    assert shares.query // MEBIBYTE == query_mib
    assert shares.write_buffers // MEBIBYTE == write_buffers_mib
    queries = shares.queries_max * shares.query
    caches = shares.record_cache + shares.block_cache + shares.write_buffers + shares.free_heap
    assert shares.payloads + queries + caches <= free_bytes * 9 // 10


def test_an_option_limits_the_stores() -> None:
    """Goal: `rocksdb-total-memory-size` counts up to a sixteenth. How: below and above that."""
    free_bytes = 16 * 1024 * MEBIBYTE
    for limit_mib, stores_mib in ((9, 9), (900, 900), (5000, 1024)):
        shares = MemoryQuotas.of(free_bytes, limit_mib * MEBIBYTE)
        stores_bytes = shares.block_cache + shares.write_buffers
        assert round(stores_bytes / MEBIBYTE) == stores_mib
