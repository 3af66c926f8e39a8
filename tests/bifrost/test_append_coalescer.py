"""The appender joins the batches of concurrent callers, and lets a single caller pass."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from random import Random

from restate_node.bifrost.append_coalescer import GATHERED_S_MAX, GATHERED_TURNS, AppendCoalescer
from restate_node.bifrost.appender import Appender, OpenSegment
from restate_node.bifrost.memory_loglet import MemoryLoglet
from restate_node.types.backoff import Backoff
from restate_node.types.log.records import pack
from tests.worlds import simulated

RECORD = pack([b"record"])


class CountingLoglet(MemoryLoglet):
    def __init__(self) -> None:
        super().__init__(1)
        self.sizes: list[int] = []

    def append(self, batch, on_appended) -> bool:
        self.sizes.append(batch.count)
        return super().append(batch, on_appended)


@asynccontextmanager
async def streaming(coalescer=None) -> AsyncIterator[tuple[Appender, list[int]]]:
    """An appender with an open segment, and the sizes of its further appends."""
    loglet = CountingLoglet()

    async def reopen(_) -> OpenSegment:
        return OpenSegment(0, 1, loglet)

    appender = Appender(0, reopen, Random(1), Backoff(0.1, 1), coalescer)
    running = asyncio.create_task(appender.run())
    await appender.append(RECORD)
    loglet.sizes.clear()
    yield appender, loglet.sizes
    running.cancel()


async def test_a_single_caller_does_not_wait() -> None:
    """Goal: the latency of a quiet log. How: each record has left after one turn."""
    async with streaming() as (appender, sizes):
        for count in (1, 2, 3):
            committed = asyncio.Event()
            appender.submit(RECORD, lambda _, event=committed: event.set())
            await asyncio.sleep(0)
            assert sizes == [1] * count
            await committed.wait()


@simulated()
async def test_concurrent_callers_share_an_append() -> None:
    """Goal: few appends under load, in order. How: two callers at once, then one per turn."""
    async with streaming() as (appender, sizes):
        await asyncio.gather(appender.append(RECORD), appender.append(RECORD))
        committed = asyncio.Queue()
        for _ in range(GATHERED_TURNS):
            appender.submit(RECORD, committed.put_nowait)
            await asyncio.sleep(0)
        lsns = [await committed.get() for _ in range(GATHERED_TURNS)]
        assert sizes == [2, GATHERED_TURNS]
        assert lsns == list(range(4, 4 + GATHERED_TURNS))


@simulated()
async def test_the_logs_of_a_node_send_together() -> None:
    """Goal: many partitions share a sync. How: two logs at once, then one after the other."""
    coalescer = AppendCoalescer()
    async with streaming(coalescer) as (one, ones), streaming(coalescer) as (other, others):
        await asyncio.gather(one.append(RECORD), other.append(RECORD))
        one.submit(RECORD, lambda _: None)
        for _ in range(GATHERED_TURNS - 1):
            await asyncio.sleep(0)
        other.submit(RECORD, lambda _: None)
        assert ones == others == [1]
        await asyncio.sleep(0)
        assert ones == others == [1, 1]


async def test_long_turns_end_the_gathering(monkeypatch) -> None:
    """Goal: a busy loop does not delay each append by many turns. How: a turn is too long."""
    async with streaming() as (appender, sizes):
        await asyncio.gather(appender.append(RECORD), appender.append(RECORD))
        loop, committed = asyncio.get_running_loop(), asyncio.Event()
        appender.submit(RECORD, lambda _: committed.set())
        later_s = loop.time() + GATHERED_S_MAX
        with monkeypatch.context() as patch:
            patch.setattr(loop, "time", lambda: later_s)
            await asyncio.sleep(0)
        assert sizes == [2, 1]
        await committed.wait()
