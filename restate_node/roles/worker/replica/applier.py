"""Applies the log of a partition to its store: first what the store lacks, then each new record.

    reader ─▶ run of records ─▶ slices ─▶ Transaction ─▶ store ─▶ effects
                                  └─ `loop_budget` says when other tasks run between them

    find_target    where the log ends: behind that the replica is catching up
    keep_flushed   makes the store durable, by time and by bytes

The three are tasks of one life of a processor. A slice is bounded in records, bytes and time, so no
amount of replay keeps the loop from its heartbeats.

A store is flushed every `FLUSH_INTERVAL_S`. That makes small files, but keeps the replay after a
crash short. The records since the last flush are not safe to trim.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterator
from contextlib import suppress
from math import inf
from typing import Final

import structlog

from restate_node.bifrost.errors import LogUnavailable, UnknownLog
from restate_node.protocol.log.read_cursor import RecordRun
from restate_node.protocol.partition.apply import apply, raise_format
from restate_node.protocol.partition.effects import ComparisonReached, Effect
from restate_node.protocol.partition.rows.transaction import Transaction
from restate_node.roles.worker.context import WorkerContext
from restate_node.roles.worker.replica.command_names import COMMAND_NAMES
from restate_node.roles.worker.replica.errors import (
    RecordNotApplied,
    StoreAheadOfLog,
    TrimGapEncountered,
    UnreadableRecord,
)
from restate_node.roles.worker.replica.partition_store import BUSY_PAUSE_S, PartitionStore
from restate_node.runtime.ports import StoreBusy, StoreError
from restate_node.runtime.waiters import wait_at_most
from restate_node.runtime.watch import Watch
from restate_node.types.backoff import jittered
from restate_node.types.data_format import Format, UnsupportedFormat
from restate_node.types.log import records
from restate_node.types.log.offsets import Lsn
from restate_node.types.messages.processors import ReplayStatus
from restate_node.types.monitoring import metrics
from restate_node.types.partitions import Partition
from restate_node.types.wal import Envelope, UndecodableRecord
from restate_node.wire import journal_codec
from restate_node.wire.wal import decode_record, format_of_record

logger = structlog.get_logger(__name__)

READ_BYTES_MAX: Final = 1024 * 1024
SLICE_S_MAX: Final = 0.003
WRITE_S: Final = 0.008
"""How long a slow core takes to write a full buffer."""
FULL_SLICES_PER_TURN_MAX: Final = 16
"""The most full slices in one turn. It bounds a turn where work takes no time, as under a virtual
clock."""
FLUSH_INTERVAL_S: Final = 15.0
FLUSH_BYTES: Final = 16 * 1024 * 1024
GOLDEN_RATIO: Final = 1.618034
"""Spreads the first flushes of partitions: the fractional parts of its multiples lie evenly, for
any number of them."""
FIND_TAIL_PAUSE_S: Final = 0.5
LAST_ROUND_S_MAX: Final = 0.5
"""About how long callers wait if a replica leads as soon as it has caught up."""


class LogApplier:
    """Applies a partition's log to its store, until the processor restarts or stops."""

    def __init__(
        self,
        partition: Partition,
        store: PartitionStore,
        context: WorkerContext,
        on_effects: Callable[[list[Effect]], None],
        is_leader: Callable[[], bool],
        copy_rows: Callable[[], Awaitable[None]],
    ) -> None:
        """Open a reader of the log after the store's last applied record.

        `on_effects` is called after each transaction, with its effects. `copy_rows` is called after
        a record that requests a comparison of replicas. While the replica catches up, such records
        are old, and are ignored.
        """
        self._copy_rows = copy_rows
        self._partition = partition
        self._store = store
        self._context = context
        self._on_effects = on_effects
        self._is_leader = is_leader
        self._now_s = context.clock.monotonic
        self._summaries = context.services.meters.summaries
        self._format: int = Format.FIRST
        """The highest format of the records so far. A transaction is dropped only with its
        `LogApplier`."""
        self._began_at = store.applied
        self._reader = context.log.reader(partition.log_id, Lsn(store.applied + 1))
        self._flush_early = asyncio.Event()
        self._full_slices = 0
        """The number of full slices in this turn. It counts over several runs, because the reader
        need not wait between them."""
        self.target_tail: Watch[Lsn | None] = Watch(None)
        """The tail of the log when the last round of catching up began; None before the first."""
        self._round_began_s = 0.0
        self._at_target = asyncio.Event()
        self._asked = Watch(None)
        self.has_caught_up = asyncio.Event()
        self.applied_at_ms: int | None = None
        self.blocked_s = 0.0
        """For how long the store has refused the present transaction."""

    @property
    def status(self) -> ReplayStatus:
        """The progress of the replay."""
        if self.target_tail.value is None:
            return ReplayStatus.STARTING
        return ReplayStatus.ACTIVE if self.has_caught_up.is_set() else ReplayStatus.CATCHING_UP

    @property
    def known_tail(self) -> Lsn | None:
        """The highest known tail; None until the target is found."""
        target = self.target_tail.value
        return None if target is None else max(target, self._reader.tail)

    # ------------------------------------------------------------ applying

    async def run(self) -> None:
        """Apply records until cancelled between transactions. Raises ProcessorBlocked,
        StoreError.
        """
        while True:
            for delivery in await self._reader.next(READ_BYTES_MAX):
                # A replica that skipped the gap would differ from the others for ever.
                if not isinstance(delivery, RecordRun):
                    raise TrimGapEncountered(delivery.last)
                await self._apply_run(delivery)
                del delivery  # Large records are freed before the next read.

    async def _apply_run(self, run: RecordRun) -> None:
        """Apply a run of consecutive records.

        A cancellation while the store is busy drops a transaction. That is safe, because its
        records are still in the log.
        """
        store, budget = self._store, self._context.turn_budget
        assert run.first == store.applied + 1, f"LSN {run.first} does not follow {store.applied}"
        rest, left = enumerate(records.iterate(run.batch.body), run.first), run.batch.count
        while left > 0:
            # Partitions that catch up together would otherwise delay the node's heartbeats.
            # It precedes `began_s` only for speed: the wait would shorten the slice.
            await budget.room_for(SLICE_S_MAX)
            began_s, transaction = self._now_s(), store.begin()
            count, effects = self._apply_slice(rest, transaction, began_s)
            try:
                store.commit(transaction)
            except StoreBusy:
                began_s = await self._commit_later(transaction)
            self.applied_at_ms = self._context.clock.unix_ms()
            if store.unflushed_bytes >= FLUSH_BYTES:
                self._flush_early.set()
            if not self.has_caught_up.is_set():
                self._note_progress()
            self._on_effects(effects)  # even if empty: the leader waits for its fired timers
            left -= count
            budget.spend(self._now_s() - began_s)
            # No record may be applied before the copy, or equal replicas would seem to differ.
            if effects and type(effects[-1]) is ComparisonReached and self.has_caught_up.is_set():
                await self._copy_rows()
            # Left to the next commit, the write would exceed the budget that its slice has got.
            if store.is_full:
                await self._write()
            if self._full_slices >= FULL_SLICES_PER_TURN_MAX:
                self._full_slices = 0
                await asyncio.sleep(0)

    async def _commit_later(self, transaction: Transaction) -> float:
        """Retry the commit while the store is busy. Returns the start time of the last try."""
        while True:
            await asyncio.sleep(jittered(BUSY_PAUSE_S, self._context.rng))
            self.blocked_s += BUSY_PAUSE_S
            with suppress(StoreBusy):
                began_s = self._now_s()
                self._store.commit(transaction)
                self.blocked_s = 0.0
                return began_s

    def _note_progress(self) -> None:
        target = self.target_tail.value
        if target is not None and self._store.applied + 1 >= target:
            self._at_target.set()
            # After a longer round, a new leader's callers would wait for the records it lacks.
            if self._now_s() - self._round_began_s <= LAST_ROUND_S_MAX:
                self.has_caught_up.set()

    async def _write(self) -> None:
        """Write the store's buffer. As the longest step, it needs most of a loop turn's budget."""
        budget = self._context.turn_budget
        # It precedes `began_s` only for speed: the wait would be charged to the budget, too.
        await budget.room_for(WRITE_S)
        began_s = self._now_s()
        with suppress(StoreBusy):  # the next commit or flush has to wait
            self._store.write()
        budget.spend(self._now_s() - began_s)

    def _apply_slice(
        self, rest: Iterator[tuple[int, memoryview]], transaction: Transaction, now_s: float
    ) -> tuple[int, list[Effect]]:
        """Apply records up to a limit, at least one. Returns their count and effects."""
        effects: list[Effect] = []
        partition, options, leader = self._partition, self._context.options, int(self._is_leader())
        count, size_bytes, due_s = 0, 0, now_s + SLICE_S_MAX
        for lsn, record in rest:
            envelope = decode_record(record)
            if not isinstance(envelope, Envelope):
                raise self._unreadable(Lsn(lsn), envelope)
            # Otherwise an older release would open the store, and misread what this record writes.
            if (written := format_of_record(record)) > self._format:
                raise_format(partition.id, written, transaction)
                self._format = written
            try:
                effects += apply(partition, journal_codec, Lsn(lsn), envelope, transaction)
            except (StoreError, UnsupportedFormat):
                raise
            except Exception as error:
                raise RecordNotApplied(Lsn(lsn), envelope.command, error) from error
            began_s, now_s, command = now_s, self._now_s(), COMMAND_NAMES[type(envelope.command)]
            self._summaries[metrics.APPLY_DURATION, command, leader].observe(now_s - began_s)
            count += 1
            size_bytes += len(record)
            if (
                now_s >= due_s
                or count >= options.command_batch_records_max
                or size_bytes >= options.command_batch_bytes_max
            ):
                self._full_slices += 1
                break
            # With later records in this transaction, the replicas would copy different states.
            if effects and type(effects[-1]) is ComparisonReached:
                break
        return count, effects

    def _unreadable(self, lsn: Lsn, found: UndecodableRecord) -> Exception:
        if found.is_newer:
            return UnsupportedFormat(f"partition {self._partition.id}, LSN {lsn}: {found.reason}")
        return UnreadableRecord(lsn, found.reason)

    # ------------------------------------------------------------ beside

    async def find_target(self) -> None:
        """Find the tail that the replica must reach, and return once it has.

        Raises StoreAheadOfLog.

        The log grows during a long round of catching up, so another round follows. The rounds end
        when they no longer get shorter: otherwise, under overload, a replica would never count as
        caught up.
        """
        last_records = inf
        while not self.has_caught_up.is_set():
            tail = await self._find_tail()
            if (round_records := tail - 1 - self._store.applied) >= last_records:
                break
            last_records, self._round_began_s = round_records, self._now_s()
            self._at_target.clear()
            self.target_tail.set(tail)
            self._note_progress()
            await self._at_target.wait()
        self.has_caught_up.set()

    async def _find_tail(self) -> Lsn:
        """Find the log's tail, with unlimited retries. Raises StoreAheadOfLog."""
        log = self._context.log
        while True:
            asked = self._asked.revision
            try:
                found = await log.find_tail_above(self._partition.log_id, self._began_at)
            except (UnknownLog, LogUnavailable) as error:
                logger.debug("tail not found yet", partition=self._partition.id, reason=str(error))
                pause_s = jittered(FIND_TAIL_PAUSE_S, self._context.rng)
                await wait_at_most(pause_s, self._asked.changed(asked))
                continue
            # The log would give these LSNs to new records, and this replica would never read them.
            if self._began_at >= found.tail.lsn:
                raise StoreAheadOfLog(self._began_at, found.tail.lsn)
            return found.tail.lsn

    async def target_found(self) -> None:
        """Wait until the first tail to catch up with is known.

        This skips the pause between retries, because the caller may just have created the log.
        """
        self._asked.touch()
        await self.target_tail.until(lambda tail: tail is not None)

    async def keep_flushed(self) -> None:
        """Flush the store repeatedly, until cancelled. Raises StoreError.

        The partitions of a node start together. Their first pauses differ, so that their flushes do
        not hold the loop and the disk at the same moment.
        """
        pause_s = FLUSH_INTERVAL_S * (0.5 + self._store.partition * GOLDEN_RATIO % 1)
        while True:
            await wait_at_most(pause_s, self._flush_early.wait())
            pause_s = FLUSH_INTERVAL_S
            await self._store.flush()
            self._flush_early.clear()  # Only now: during a flush, its bytes count as unflushed.
