"""Load generators: a closed loop of appends, and appends at a fixed rate.

Each of so many slots has one append under way. In the closed loop it submits its next batch from
within the callback of the one before, as a partition leader does that proposes what its invocations
produce. A task per append would cost 10 µs and measure asyncio. Batches are made once, before the
clock runs: encoding records is their writer's work.

A closed loop sends less while the log stalls, so its latencies omit most of that wait. At a fixed
rate they count from the time at which an append was due.
"""

from __future__ import annotations

import asyncio
import os
from array import array
from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from functools import partial
from itertools import cycle
from time import perf_counter
from typing import TypeAlias

from restate_node.bifrost.appender import OnCommitted
from restate_node.bifrost.errors import AppendFailed
from restate_node.types.log.offsets import Lsn
from restate_node.types.log.records import RecordBatch, pack

DIFFERENT_BATCHES = 61
"""Random payloads, so that nothing along the way can compress them. They take turns, and their
number is a prime, so that a record in a wrong place shows.
"""
RETRY_AFTER_S = 0.01
TICK_S = 0.001

Submit: TypeAlias = Callable[[RecordBatch, OnCommitted], None]
"""`Appender.submit`, or whatever looks like it."""


@dataclass(frozen=True, slots=True)
class Load:
    """What was acknowledged while the clock ran."""

    batches: int
    failures: int
    seconds: float
    latencies: array[float]


@dataclass(slots=True)
class Ledger:
    """The appends that one log has acknowledged: each batch, and its position."""

    positions: array[int] = field(default_factory=lambda: array("Q"))
    batches: list[RecordBatch] = field(default_factory=list[RecordBatch])
    trimmed_before: int = 0


class ClosedLoop:
    """Keeps `in_flight` batches under way from `run` on until the time is over."""

    def __init__(
        self, submit: Submit | Sequence[Submit], in_flight: int, batches: list[RecordBatch]
    ) -> None:
        """Several logs share the slots evenly."""
        submits = submit if isinstance(submit, Sequence) else [submit]
        self.ledgers = [Ledger() for _ in submits]
        self.latencies = array("d")
        self.failures: list[AppendFailed] = []
        logs = cycle(zip(submits, self.ledgers, strict=True))
        self._slots = [_Slot(self._ended, *next(logs)) for _ in range(in_flight)]
        self._batches = cycle(batches)
        self._end = 0.0
        self._idle = deque[_Slot]()
        self._has_idle = asyncio.Event()

    async def run(self, seconds: float) -> Load:
        """Append for so long, then wait for what is still under way. Call once."""
        started = perf_counter()
        try:
            await self._offer(started, seconds)
            await self._until_idle(len(self._slots))
        finally:
            self.stop()
        elapsed = perf_counter() - started
        return Load(len(self.latencies), len(self.failures), elapsed, self.latencies)

    def stop(self) -> None:
        """End before the time is over."""
        self._end = 0.0

    async def _offer(self, started: float, seconds: float) -> None:
        self._end = started + seconds
        for slot in self._slots:
            self._start(slot, perf_counter())

    async def _until_idle(self, slots: int) -> None:
        while len(self._idle) < slots:
            self._has_idle.clear()
            await self._has_idle.wait()

    def _start(self, slot: _Slot, due: float) -> None:
        slot.due = due
        slot.batch = batch = next(self._batches)
        slot.submit(batch, slot.on_committed)

    def _ended(self, slot: _Slot, result: Lsn | AppendFailed) -> None:
        now = perf_counter()
        if isinstance(result, AppendFailed):
            self.failures.append(result)
            if now < self._end:
                asyncio.get_running_loop().call_later(RETRY_AFTER_S, self._start, slot, now)
                return
        else:
            self.latencies.append(now - slot.due)
            slot.ledger.positions.append(result)
            slot.ledger.batches.append(slot.batch)
        if now < self._end:
            self._start(slot, now)
        else:
            self._idle.append(slot)
            self._has_idle.set()


class FixedRate(ClosedLoop):
    """Starts each append when it is due, or later if all slots are taken."""

    def __init__(
        self, submits: Sequence[Submit], in_flight: int, batches: list[RecordBatch], per_s: int
    ) -> None:
        super().__init__(submits, in_flight, batches)
        self._per_s = per_s

    async def _offer(self, started: float, seconds: float) -> None:
        self._idle.extend(self._slots)
        for number in range(1, max(1, round(seconds * self._per_s)) + 1):
            due = started + number / self._per_s
            await sleep_until(due)
            await self._until_idle(1)
            self._start(self._idle.popleft(), due)


class _Slot:
    """One place in the window; its callback is bound once."""

    __slots__ = ("batch", "due", "ledger", "on_committed", "submit")
    batch: RecordBatch

    def __init__(
        self, ended: Callable[[_Slot, Lsn | AppendFailed], None], submit: Submit, ledger: Ledger
    ) -> None:
        self.submit = submit
        self.ledger = ledger
        self.due = 0.0
        self.on_committed = partial(ended, self)


async def sleep_until(due: float) -> None:
    """Wait until `perf_counter` has reached that time. The loop's timers may fire a tick early."""
    while (early_s := due - perf_counter()) > 0:  # noqa: ASYNC110 - it waits for time itself
        await asyncio.sleep(max(early_s, TICK_S))


def make_batches(batch_records: int, record_bytes: int) -> list[RecordBatch]:
    """Batches of random records."""
    return [
        pack([os.urandom(record_bytes) for _ in range(batch_records)])
        for _ in range(DIFFERENT_BATCHES)
    ]
