"""The cache of small ranges equals the store, and stays within its bytes."""

from __future__ import annotations

from random import Random

import pytest

from restate_node.protocol.partition.rows.tables import (
    STATE,
    StateOwner,
    owner_prefix,
    owner_prefix_in,
    successor,
)
from restate_node.roles.worker.replica.prefix_cache import REFUSALS, PrefixCache


class Rows:
    """Stands for the store, and counts its scans."""

    def __init__(self) -> None:
        self.rows: dict[bytes, bytes] = {}
        self.scans = 0

    def between(self, start: bytes, end: bytes) -> list[tuple[bytes, bytes]]:
        return sorted(row for row in self.rows.items() if start <= row[0] < end)

    def scan(self, start: bytes, end: bytes, *, rows_max: int, bytes_max: int) -> list:
        self.scans += 1
        return self.between(start, end)[: min(rows_max, 3)]


@pytest.mark.parametrize("seed", range(5))
def test_it_equals_the_store(seed: int) -> None:
    """Goal: never a stale row, never too much memory. How: a dictionary as the model."""
    rng, stored = Random(seed), Rows()
    cache, found = PrefixCache(stored, 2000, 5000), 0
    for _ in range(2000):
        prefix = bytes([rng.randrange(8)])
        key = prefix + bytes([rng.randrange(12)])
        row = rng.choice([None, None, b"", rng.randbytes(9), bytes(300)])
        stored.rows.pop(key, None) if row is None else stored.rows.update({key: row})
        cache.changed(prefix, key, row)
        asked = bytes([rng.randrange(8)])
        if (small := cache.find(asked)) is not None:
            found += 1
            start, end = asked + bytes([rng.randrange(4)]), successor(asked)
            assert small.scan(start, end, 4) == stored.between(start, end)[:4]
        assert cache.size_bytes <= 5000
    assert found > 100


def test_only_a_first_use_scans() -> None:
    """Goal: known ranges cost no scan, and a large one is tried again. How: count the scans."""
    stored = Rows()
    cache = PrefixCache(stored, 1000, 10_000)
    assert cache.find(b"a") is cache.find(b"a") is not None and stored.scans == 1
    cache.changed(b"a", b"a1", bytes(1000))
    assert [cache.find(b"a") for _ in range(REFUSALS - 1)] == [None] * (REFUSALS - 1)
    assert stored.scans == 1 and cache.find(b"a") is not None


@pytest.mark.parametrize("owner", [StateOwner(1, "S", ""), StateOwner(2, "Ü", "k" * 300, "scope")])
def test_the_prefix_of_a_key(owner: StateOwner) -> None:
    """Goal: a change finds the range of its object. How: keys with and without a scope."""
    prefix = owner_prefix(STATE, owner)
    assert owner_prefix_in(prefix + b"name") == owner_prefix_in(prefix) == prefix
