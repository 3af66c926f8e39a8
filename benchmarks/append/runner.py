"""Runs one case, round by round: on each world in turn, and beside the baseline of its disk."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from time import perf_counter, process_time

from benchmarks.append.cases import Case
from benchmarks.append.disk_limit import DiskLimit, measure_disk_limit
from benchmarks.append.load import ClosedLoop, FixedRate, Ledger, Load, make_batches
from benchmarks.append.raw_sync import RawSync, measure_raw_sync
from benchmarks.append.read_back import read_back
from benchmarks.append.world import Log, World, WorldFailed
from benchmarks.common.measurement import Figures, Round, percentile
from benchmarks.common.processes import processor_seconds, written_bytes

WARM_UP_S = 0.5
ANSWER_WITHIN_S = 120.0
SUSTAINED_ROUNDS = 20
"""The sustained case is as long as so many rounds,"""
SUSTAINED_S = 60.0
"""but longer than this only if a round is."""
INTERVALS = 6
"""Of a round. Each has its own rate, and in the sustained case it ends with a trim."""
KEPT_INTERVALS = 2


@dataclass(frozen=True, slots=True)
class Effort:
    """How long and how often."""

    seconds: float
    rounds: int
    raw_seconds: float

    def of(self, case: Case) -> Effort:
        if not case.is_sustained:
            return self
        seconds = max(self.seconds, min(SUSTAINED_ROUNDS * self.seconds, SUSTAINED_S))
        return replace(self, seconds=seconds, rounds=1)


async def run_append_case(
    worlds: Sequence[World], case: Case, effort: Effort, on_progress: Callable[[float], None]
) -> list[Figures]:
    """The figures of each world. `on_progress` gets each share of the case that is done. Raises
    WorldFailed if an append fails, or a log does not hold what it has acknowledged.
    """
    effort = effort.of(case)
    share = 1 / (len(worlds) * effort.rounds * INTERVALS)
    runners = [_Runner(world, case, effort, lambda: on_progress(share)) for world in worlds]
    for number in range(effort.rounds):
        for runner in runners[:: -1 if number % 2 else 1]:
            await runner.add_round()
    shape = case.name, case.in_flight, case.batch_records, case.record_bytes
    return [Figures(*shape, tuple(runner.rounds)) for runner in runners]


class _Runner:
    """One case on one world."""

    def __init__(
        self, world: World, case: Case, effort: Effort, on_interval: Callable[[], None]
    ) -> None:
        self._world = world
        self._case = case
        self._effort = effort
        self._on_interval = on_interval
        self._batches = make_batches(case.batch_records, case.record_bytes)
        self._logs: Sequence[Log] = ()
        self.rounds: list[Round] = []

    async def add_round(self) -> None:
        """The first moments of a case are not counted."""
        effort = self._effort
        try:
            async with asyncio.timeout(2 * (effort.seconds + effort.raw_seconds) + ANSWER_WITHIN_S):
                if not self._logs:
                    self._logs = await self._world.logs(self._case.logs)
                    await _run(self._generator(), min(WARM_UP_S, effort.seconds))
                self.rounds.append(await self._round())
        except (WorldFailed, TimeoutError) as error:
            where = f"case {self._case.name} ({self._world.description})"
            raise WorldFailed(f"{where}: {str(error) or 'no answer in time'}") from error

    async def _round(self) -> Round:
        raw, limit = await asyncio.to_thread(self._baselines)
        generator, nodes = self._generator(), self._world.process_ids
        used, written, own = processor_seconds(nodes), written_bytes(nodes), process_time()
        load, rates, _ = await asyncio.gather(
            _run(generator, self._effort.seconds),
            self._rates(generator),
            self._trim(generator.ledgers),
        )
        used, written = processor_seconds(nodes) - used, written_bytes(nodes) - written
        own = process_time() - own if self._case.has_client else 0
        checked = [await read_back(*one) for one in zip(self._logs, generator.ledgers, strict=True)]
        ordered = sorted(load.latencies)
        return Round(
            load.batches * self._case.batch_records,
            self._case.record_bytes,
            load.seconds,
            percentile(ordered, 0.5) * 1000,
            percentile(ordered, 0.99) * 1000,
            load.failures,
            raw.per_s,
            raw.p50_ms,
            used / load.seconds,
            written,
            limit.megabytes_per_s,
            limit.p99_ms,
            own / load.seconds,
            sum(checked),
            rates,
        )

    def _generator(self) -> ClosedLoop:
        case, submits = self._case, [log.submit for log in self._logs]
        if case.per_s:
            return FixedRate(submits, case.in_flight, self._batches, case.per_s)
        return ClosedLoop(submits, case.in_flight, self._batches)

    def _baselines(self) -> tuple[RawSync, DiskLimit]:
        case, seconds = self._case, self._effort.raw_seconds
        if (directory := self._world.directory) is None:
            return RawSync(0, 0), DiskLimit()
        copies = len(self._world.process_ids)  # Each log server stores each record.
        raw = measure_raw_sync(directory, case.record_bytes, seconds)
        return raw, measure_disk_limit(directory, copies, case.in_flight_bytes, seconds)

    async def _rates(self, generator: ClosedLoop) -> tuple[float, ...]:
        rates, started = list[float](), perf_counter()
        for number in range(1, INTERVALS + 1):
            before, began = len(generator.latencies), perf_counter()
            await asyncio.sleep(started + self._effort.seconds * number / INTERVALS - began)
            records = (len(generator.latencies) - before) * self._case.batch_records
            rates.append(records / (perf_counter() - began))
            self._on_interval()
        return tuple(rates)

    async def _trim(self, ledgers: list[Ledger]) -> None:
        """After each interval, trim the records that are older than `KEPT_INTERVALS`."""
        if not self._case.is_sustained:
            return
        ends, started = deque[list[int]](), perf_counter()
        for number in range(1, INTERVALS):
            due = started + self._effort.seconds * number / INTERVALS
            await asyncio.sleep(due - perf_counter())
            ends.append([ledger.positions[-1] if ledger.positions else 0 for ledger in ledgers])
            if len(ends) <= KEPT_INTERVALS:
                continue
            for log, ledger, end in zip(self._logs, ledgers, ends.popleft(), strict=True):
                if end > ledger.trimmed_before:
                    ledger.trimmed_before = end
                    await log.trim(end)


async def _run(generator: ClosedLoop, seconds: float) -> Load:
    load = await generator.run(seconds)
    if generator.failures:
        raise WorldFailed(f"{load.failures:,} appends failed: {generator.failures[0]}")
    return load
