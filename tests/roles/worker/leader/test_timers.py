"""When a leader proposes its timers: expiries together, and all others on time."""

from __future__ import annotations

import asyncio
from collections import Counter
from itertools import count
from random import Random
from types import SimpleNamespace

import pytest

from restate_node.protocol.partition.rows import tables, timer_table
from restate_node.protocol.partition.rows.timer_table import Timer, without_timer, write_timer
from restate_node.roles.worker.burst_throttle import BurstBudget
from restate_node.roles.worker.leader.timers import EXPIRY_STEP_MS, FIRST_ROWS, TimerService
from restate_node.roles.worker.replica.partition_store import PartitionStore
from restate_node.roles.worker.replica.read_ahead import ReadAhead
from restate_node.runtime.simulated.disk import SimDisk
from restate_node.runtime.simulated.hosts import SimClock
from restate_node.runtime.simulated.loop import SimLoop, simulate
from restate_node.runtime.simulated.patching import patched, replaced
from restate_node.runtime.simulated.volume import SimVolume
from restate_node.runtime.watch import Watch
from restate_node.types.execution.timers import TimerKind
from restate_node.types.ids import PartitionId
from tests.waiting import until
from tests.worlds import simulated

SPAN_MS = 20_000
LATE_MS_MAX = 10


def fire(
    expiries: int,
    sleeps: int,
    slow_seconds: float = 0.0,
    *,
    partition: int = 0,
    apply_s: float = 0.002,
) -> list[tuple[Timer, int]]:
    """Each timer with the time of its proposal. Half are set while the service runs."""
    fired: list[tuple[Timer, int]] = []

    async def main(loop: SimLoop) -> None:
        rng, clock = Random(1), SimClock(loop)
        volume = SimVolume("node", rng)
        store = await PartitionStore.open(
            SimDisk(volume, loop.boot("node")), PartitionId(partition)
        )
        volume.slow_seconds = slow_seconds
        kinds = [TimerKind.FORGET] * expiries + [TimerKind.SLEEP] * sleeps
        first_ms = clock.unix_ms() + 1000
        timers = [
            Timer(first_ms + rng.randrange(SPAN_MS), kind, rng.randbytes(24)) for kind in kinds
        ]
        by_key = {timer.key: timer for timer in timers}

        def apply(*rows: tables.Mutation) -> None:
            transaction = store.begin()
            transaction.put([*rows, tables.write_applied(store.partition, store.applied + 1)])
            store.commit(transaction)
            service.applied()

        def propose(_: int, command) -> None:
            [key] = (getattr(command, name) for name in command.__struct_fields__)
            fired.append((by_key[key], clock.unix_ms()))
            loop.call_later(apply_s, apply, without_timer(key))

        term = SimpleNamespace(is_full=False, propose=propose)
        service = TimerService(store, term, clock, None, Watch(False), BurstBudget().of_timers)
        apply(*map(write_timer, timers[::2]))
        running = asyncio.create_task(service.run())
        for timer in sorted(timers[1::2], key=lambda timer: timer.at_ms):
            await asyncio.sleep((timer.at_ms - 300 - clock.unix_ms()) / 1000)
            apply(write_timer(timer))
            service.set(timer.at_ms, timer.kind)
        await asyncio.sleep(SPAN_MS / 1000 + 3 + apply_s * len(timers) / 50)
        running.cancel()
        assert Counter(timer for timer, _ in fired) == Counter(timers), "each fires once"

    simulate(1, main)
    return fired


@pytest.mark.parametrize("slow_seconds", [0.0, 0.001])
@pytest.mark.parametrize(("expiries", "sleeps"), [(1, 0), (60, 20), (1200, 40), (0, 100)])
def test_only_expiries_wait(expiries: int, sleeps: int, slow_seconds: float) -> None:
    """Goal: no timer is early, and a sleep behind waiting expiries is not late. How: random times,
    also on a disk from which the rows are read ahead.
    """
    for timer, at_ms in fire(expiries, sleeps, slow_seconds):
        waits_ms = EXPIRY_STEP_MS if timer.kind is TimerKind.FORGET else 0
        assert 0 <= at_ms - timer.at_ms <= waits_ms + LATE_MS_MAX, timer


@pytest.mark.parametrize(("expiries", "appends_max"), [(60, 21), (1200, 160)])
def test_expiries_share_appends(expiries: int, appends_max: int) -> None:
    """Goal: one append for each second, or for eight expiries. How: count the distinct times."""
    assert len({at_ms for _, at_ms in fire(expiries, 0)}) <= appends_max


def test_partitions_expire_at_different_moments() -> None:
    """Goal: they do not hold the loop together. How: compare the milliseconds of the second."""
    moments = [{at_ms % 1000 // 50 for _, at_ms in fire(30, 0, partition=one)} for one in range(3)]
    assert len(set.union(*moments)) == sum(map(len, moments)) == 3


@pytest.mark.parametrize("apply_s", [0.002, 4], ids=["steady", "starved"])
def test_a_portion_reads_few_other_timers(monkeypatch, apply_s: float) -> None:
    """Goal: each timer is read a few times, however slowly it is applied. How: count the rows."""
    decode, keys = timer_table._timer, []
    monkeypatch.setattr(timer_table, "_timer", lambda *row: keys.append(row[0]) or decode(*row))
    fire(1200, 0, apply_s=apply_s)
    assert len(keys) <= 1200 * 6


@pytest.mark.parametrize("expiries", [1, FIRST_ROWS])
@simulated()
async def test_a_hold_stops_the_timers_that_are_being_read(loop: SimLoop, expiries: int) -> None:
    """Goal: they fire only after the hold, also in a surge. How: it begins during the prefetch."""
    rng, clock, is_held, fired = Random(1), SimClock(loop), Watch(False), []
    disk = SimDisk(SimVolume("node", rng), loop.boot("node"))
    store = await PartitionStore.open(disk, PartitionId(0))
    timers = [Timer(clock.unix_ms(), TimerKind.FORGET, rng.randbytes(24)) for _ in range(expiries)]
    transaction = store.begin()
    transaction.put([*map(write_timer, timers), tables.write_applied(store.partition, 1)])
    store.commit(transaction)

    async def hold(*_: object) -> None:
        is_held.set(True)

    term = SimpleNamespace(is_full=False, propose=lambda _, command: fired.append(command))
    service = TimerService(store, term, clock, None, is_held, BurstBudget().of_timers)
    running = asyncio.create_task(service.run())
    with patched([replaced(ReadAhead, "invocations", hold)]):
        await until(lambda: is_held.value)
    await asyncio.sleep(5)
    assert not fired
    is_held.set(False)
    await until(lambda: len(fired) == expiries)
    running.cancel()


@pytest.mark.parametrize("earlier", [FIRST_ROWS, 2 * FIRST_ROWS])
@simulated()
async def test_earlier_timers_follow_the_portion_on_its_way(loop: SimLoop, earlier: int) -> None:
    """Goal: they wait for it without holding the loop, and no longer. How: a surge of overdue
    timers is set while a portion with the last timers is not applied.
    """
    rng, clock, fired = Random(1), SimClock(loop), []
    disk = SimDisk(SimVolume("node", rng), loop.boot("node"))
    store = await PartitionStore.open(disk, PartitionId(0))
    scan, scans = store.scan, count()

    def bounded_scan(*keys: bytes, rows_max: int):
        assert next(scans) < 1000, "the service scans without end"
        return scan(*keys, rows_max=rows_max)

    def apply(*rows: tables.Mutation) -> None:
        transaction = store.begin()
        transaction.put([*rows, tables.write_applied(store.partition, store.applied + 1)])
        store.commit(transaction)
        service.applied()

    def set_surge(at_ms: int, size: int) -> list[Timer]:
        timers = [Timer(at_ms, TimerKind.FORGET, rng.randbytes(24)) for _ in range(size)]
        apply(*map(write_timer, timers))
        service.set(at_ms, TimerKind.FORGET)
        return timers

    store.scan = bounded_scan
    term = SimpleNamespace(is_full=False, propose=lambda _, command: fired.append(command))
    service = TimerService(store, term, clock, None, Watch(False), BurstBudget().of_timers)
    portion = set_surge(clock.unix_ms(), FIRST_ROWS)
    running = asyncio.create_task(service.run())
    await until(lambda: len(fired) == FIRST_ROWS)
    set_surge(clock.unix_ms() - 5000, earlier)
    await asyncio.sleep(1)
    assert not running.done(), running.exception()
    apply(*(without_timer(timer.key) for timer in portion))
    await asyncio.sleep(0.1)
    assert len(fired) >= 2 * FIRST_ROWS
    running.cancel()
