"""Runs one case, round by round, each beside the baseline."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from dataclasses import dataclass

from benchmarks.appending.cases import Case
from benchmarks.appending.disk_limit import measure_disk_limit
from benchmarks.appending.load import ClosedLoop, make_batches
from benchmarks.appending.raw_sync import measure_raw_sync
from benchmarks.appending.world import World
from benchmarks.common.measurement import Figures, Round, percentile
from benchmarks.common.processes import processor_seconds, written_bytes

WARM_UP_S = 0.5


@dataclass(frozen=True, slots=True)
class Effort:
    """How long and how often."""

    seconds: float
    rounds: int
    raw_seconds: float


async def run_append_case(
    world: World, case: Case, effort: Effort, on_round: Callable[[], None]
) -> Figures:
    """Raw, case, raw, case, …; the first moments of a case are not counted."""
    batches = make_batches(case.batch_records, case.record_bytes)
    await ClosedLoop(world.submit, case.in_flight, batches).run(min(WARM_UP_S, effort.seconds))
    rounds: list[Round] = []
    copies = len(world.process_ids)  # Each log server stores each record.
    for _ in range(effort.rounds):
        raw = await asyncio.to_thread(
            measure_raw_sync, world.directory, case.record_bytes, effort.raw_seconds
        )
        limit = await asyncio.to_thread(
            measure_disk_limit, world.directory, copies, case.in_flight_bytes, effort.raw_seconds
        )
        used, written = processor_seconds(world.process_ids), written_bytes(world.process_ids)
        load = await ClosedLoop(world.submit, case.in_flight, batches).run(effort.seconds)
        used = processor_seconds(world.process_ids) - used
        written = written_bytes(world.process_ids) - written
        ordered = sorted(load.latencies)
        rounds.append(
            Round(
                load.batches * case.batch_records,
                case.record_bytes,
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
            )
        )
        on_round()
    return Figures(case.name, case.in_flight, case.batch_records, case.record_bytes, tuple(rounds))
