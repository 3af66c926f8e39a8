"""How and when a log server reclaims the disk space of trimmed records."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable

import pytest

from restate_node.roles.log_server.log_store import DATA, DeleteRange
from restate_node.roles.log_server.reclaim import PAUSE_S, SpaceReclaimer
from restate_node.runtime.ports import StoreError
from restate_node.runtime.simulated.loop import SimLoop, simulate


class Merging:
    """A store that notes what it is asked for, and may refuse."""

    def __init__(self) -> None:
        self.merged: list[tuple[bytes, bytes]] = []
        self.refuses = False
        self.flushes = 0
        self.rows = 0

    def estimate_rows(self, family: str) -> int:
        return self.rows

    async def flush(self) -> None:
        self.flushes += 1

    async def compact(self, kept_share: float) -> None:
        self.merged.append((b"", b""))

    async def compact_range(self, family: str, start: bytes, end: bytes) -> None:
        assert family == DATA
        if self.refuses:
            raise StoreError("no")
        self.merged.append((start, end))


def run(main: Callable[[SpaceReclaimer, Merging], Awaitable[None]]) -> None:
    async def build(_: SimLoop) -> None:
        reclaim, store = SpaceReclaimer(), Merging()
        running = asyncio.create_task(reclaim.run(store))
        await main(reclaim, store)
        running.cancel()

    simulate(1, build)


def test_trims_of_the_same_moment_are_merged_once() -> None:
    """Goal: one merge covers all loglets, and none runs without a trim. How: simulated time."""

    async def main(reclaim: SpaceReclaimer, store: Merging) -> None:
        reclaim.note(DeleteRange(DATA, b"a0", b"a1"))
        await asyncio.sleep(PAUSE_S / 2)
        reclaim.note(DeleteRange(DATA, b"c0", b"c5"))
        assert store.merged == []
        await asyncio.sleep(PAUSE_S)
        reclaim.note(DeleteRange(DATA, b"b0", b"b0"))
        await asyncio.sleep(PAUSE_S * 5)
        [(start, end)] = store.merged
        assert start <= b"a0" and end >= b"c5" and store.flushes == 1

    run(main)


@pytest.mark.parametrize(
    ("rows", "trims", "waits_s"),
    [
        (5_000, [1], 10),
        (1_000_000, [1_000_000], 10),
        (1_000_000, [125_000, 125_000], 10),
        (1_000_000, [125_000], 500),
        (1_000_000, [1], 1000),
        (20_000_000, [0], 1800),
    ],
)
def test_a_merge_waits_until_it_pays(rows: int, trims: list[int], waits_s: int) -> None:
    """Goal: a small trim of a large store waits, but not forever. How: a table, twice each."""

    async def main(reclaim: SpaceReclaimer, store: Merging) -> None:
        store.rows = rows
        for earlier in range(2):
            for records in trims:
                reclaim.note(DeleteRange(DATA, b"a0", b"a1"), records)
            await asyncio.sleep(waits_s - 1)
            assert len(store.merged) == earlier
            await asyncio.sleep(2)
            assert len(store.merged) == earlier + 1

    run(main)


def test_a_store_that_refuses_is_asked_again_after_the_next_trim() -> None:
    """Goal: the task survives, and the first trim still counts. How: refuse, then not."""

    async def main(reclaim: SpaceReclaimer, store: Merging) -> None:
        store.rows = 1_000_000
        for store.refuses, records in ((True, 1_000_000), (False, 1)):
            reclaim.note(DeleteRange(DATA, b"a0", b"a1"), records)
            await asyncio.sleep(PAUSE_S * 2)
        assert len(store.merged) == 1

    run(main)


def test_a_store_that_fills_its_disk_does_not_wait_until_a_merge_pays() -> None:
    """Goal: each trim frees its space within seconds. How: one record of a billion."""

    async def main(reclaim: SpaceReclaimer, store: Merging) -> None:
        store.rows, reclaim.is_urgent = 10**9, lambda: True
        reclaim.note(DeleteRange(DATA, b"a0", b"a1"), 1)
        await asyncio.sleep(3)
        assert store.merged == [(b"", b"")]

    run(main)
