"""Watches: no waiter misses a change, and a cancelled one leaves nothing behind."""

from __future__ import annotations

import asyncio

from restate_node.runtime.simulated.loop import SimLoop, simulate
from restate_node.runtime.watch import Watch, first_change
from tests.worlds import simulated


def test_no_change_is_slept_through() -> None:
    """Goal: a reader that passes the revision it saw always reaches the last value. How: a
    writer and readers that pause at random, under shuffled schedules."""

    async def main(loop: SimLoop) -> None:
        rng = loop.streams.stream("test")
        watch = Watch(0)

        async def read() -> list[int]:
            seen = [watch.value]
            while seen[-1] < 50:
                revision = watch.revision
                seen.append(watch.value)
                if watch.value < 50:
                    seen.append(await watch.changed(revision))
                if rng.random() < 0.3:
                    await asyncio.sleep(rng.random() / 100)
            return seen

        reading = [asyncio.ensure_future(read()) for _ in range(5)]
        for value in range(1, 51):
            watch.set(value)
            if rng.random() < 0.5:
                await asyncio.sleep(rng.random() / 100)
        for seen in await asyncio.wait_for(asyncio.gather(*reading), 5):
            assert seen == sorted(seen)

    for seed in range(10):
        simulate(seed, main)


@simulated()
async def test_equal_values_wake_nobody_and_touch_does() -> None:
    """Goal: a value changed in place is published by `touch` alone."""
    watch = Watch([1])
    waiting = asyncio.ensure_future(watch.changed(watch.revision))
    await asyncio.sleep(0)
    watch.set([1])
    await asyncio.sleep(0.1)
    assert not waiting.done()
    watch.touch()
    assert await waiting == [1]


@simulated()
async def test_a_change_before_the_wait_returns_at_once() -> None:
    """Goal: a wait with an older revision returns at once."""
    watch = Watch(0)
    revision = watch.revision
    watch.set(1)
    assert await watch.changed(revision) == 1
    assert await watch.until(lambda value: value == 1) == 1


@simulated()
async def test_until_skips_what_does_not_satisfy() -> None:
    """Goal: `until` returns for the first value that fits. How: three values."""
    watch = Watch(0)
    waiting = asyncio.ensure_future(watch.until(lambda value: value > 2))
    for value in (1, 2, 3):
        await asyncio.sleep(0.01)
        assert not waiting.done()
        watch.set(value)
    assert await waiting == 3


@simulated()
async def test_cancelled_waits_leave_nothing_behind() -> None:
    """Goal: no growth by readers that give up; those that stay are still woken, also when a cancel
    and a change meet in one turn."""
    watch = Watch(0)
    staying = asyncio.ensure_future(watch.changed(0))
    for _ in range(100):
        leaving = asyncio.ensure_future(watch.changed(0))
        await asyncio.sleep(0)
        leaving.cancel()
        await asyncio.wait([leaving])
    assert len(watch._waiters) == 1  # pyright: ignore[reportPrivateUsage]
    leaving = asyncio.ensure_future(watch.changed(0))
    await asyncio.sleep(0)
    watch.set(1)
    leaving.cancel()
    await asyncio.wait([leaving])
    assert await staying == 1
    assert not watch._waiters  # pyright: ignore[reportPrivateUsage]


@simulated()
async def test_first_change_of_several() -> None:
    """Goal: a task that waits for several watches wakes for each, and leaves no waiter in the
    others. How: change them in turn, once before and once during the wait; abandon one wait."""
    one, other = Watch(0), Watch(0)
    for changed in (one, other):
        seen = ((one, one.revision), (other, other.revision))
        changed.touch()
        await first_change(*seen)
        seen = ((one, one.revision), (other, other.revision))
        waiting = asyncio.ensure_future(first_change(*seen))
        await asyncio.sleep(0)
        assert not waiting.done()
        changed.touch()
        await asyncio.wait_for(waiting, 1)
    given_up = asyncio.ensure_future(first_change((one, one.revision), (other, other.revision)))
    await asyncio.wait([given_up], timeout=1)
    assert (one.waiter_count, other.waiter_count) == (1, 1)
    given_up.cancel()
    await asyncio.wait([given_up])
    assert (one.waiter_count, other.waiter_count) == (0, 0)
