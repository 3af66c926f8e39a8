"""Ranges without rows: they never hide a row, and a queue is read from its head."""

from __future__ import annotations

import random

from restate_node.runtime.real.rocksdb.empty_ranges import RANGES_MAX, EmptyRanges


class Rows:
    """Scans a set of keys as the store does, and counts what a database with all deleted rows still
    in place would read."""

    def __init__(self) -> None:
        self.rows: dict[bytes, bool] = {}
        self.empty = EmptyRanges()
        self.read = 0

    def put(self, key: bytes) -> None:
        self.rows[key] = True
        self.empty.note(key, has_row=True)

    def delete(self, key: bytes) -> None:
        self.rows[key] = False
        self.empty.note(key, has_row=False)

    def first(self, start: bytes, end: bytes) -> bytes | None:
        place = self.empty.skip(start)
        for key in sorted(key for key in self.rows if place <= key < end):
            self.read += 1
            if self.rows[key]:
                self.empty.add(start, key)
                return key
        self.empty.add(start, end)
        return None


def test_scans_find_the_same_rows() -> None:
    """Goal: no row is hidden. How: random writes, each followed by a scan that knows the ranges and
    by a look at all keys."""
    for seed in range(300):
        chance, rows = random.Random(seed), Rows()
        for _ in range(60):
            key, start, end = (bytes([chance.randrange(12)]) for _ in range(3))
            chance.choice([rows.put, rows.delete])(key)
            if chance.random() < 0.1:
                rows.rows |= {key: False for key in rows.rows if start <= key < end}
                rows.empty.add(start, end)
            live = [key for key, is_live in rows.rows.items() if is_live and start <= key < end]
            assert rows.first(start, end) == min(live, default=None), f"seed {seed}"


def test_the_next_item_of_a_queue_costs_the_same_after_many() -> None:
    """Goal: a deleted row is read once. How: 500 items enter and leave, each with another one in
    front of it, as short timers do."""
    rows = Rows()
    for number in range(500):
        rows.put(b"q" + number.to_bytes(8, "big"))
        rows.put(b"q")
        assert rows.first(b"q", b"r") == b"q"
        rows.delete(b"q")
        assert rows.first(b"q", b"r") == b"q" + number.to_bytes(8, "big")
        rows.delete(b"q" + number.to_bytes(8, "big"))
    assert rows.read < 4 * 500


def test_the_number_of_ranges_has_a_bound() -> None:
    """Goal: bounded memory. How: add more ranges than allowed; the latest ones stay."""
    empty = EmptyRanges()
    keys = [number.to_bytes(4, "big") for number in range(RANGES_MAX + 100)]
    for key in keys:
        empty.add(key, key + b"x")
    assert [key for key in keys if empty.skip(key) != key] == keys[100:]
