"""Drives one `protocol.log.loglet_store.LogletState`: writes what it decides, then answers callers.

Stores and seals of one loglet are staged in the order in which they were admitted, and the writer
reports them durable in that order; the state machine relies on it. Answers that must wait (for a
write, for a seal, for a tail) are kept as callbacks, and their number is limited. A caller that
waits for a tail gets an answer after `TAIL_WAIT_MAX_S` in any case, because by then it has given up
or wants to ask the sequencer or another log server.

A backfill is visible in the store before it is durable, and may never become durable. Digests leave
out such records, because a repair relies on every record of a digest.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import Final, TypeVar, assert_never

import msgspec
import structlog

from restate_node.fabric.router import Reply
from restate_node.protocol.log import loglet_runs
from restate_node.protocol.log.loglet_runs import OffsetRange
from restate_node.protocol.log.loglet_store import (
    Admit,
    AlreadyDurable,
    AlreadySealed,
    AlreadyTrimmed,
    LogletState,
    PersistSeal,
    PersistTrim,
    Reject,
    WaitForSeal,
    WaitInFlight,
)
from restate_node.roles.log_server.log_store import (
    Change,
    CorruptStore,
    DeleteRange,
    LogStore,
    persisted_row,
    run_row,
)
from restate_node.roles.log_server.writer import OnDurable, Writer
from restate_node.runtime.ports import FrameLimits, StoreError
from restate_node.types.ids import GenerationalNodeId, loglet_text
from restate_node.types.log.offsets import LogletOffset
from restate_node.types.log.records import RecordBatch, cut
from restate_node.types.messages.log import (
    TAIL_WAIT_MAX_S,
    ChecksumRun,
    Checksums,
    Digest,
    GetChecksums,
    GetDigest,
    GetRecords,
    LogletInfo,
    Records,
    Seal,
    Status,
    Store,
    StoredRun,
    TailUpdate,
    TrimLoglet,
    TrimReply,
    WaitForTail,
)

logger = structlog.get_logger(__name__)

WAITERS_MAX: Final = 4096
READ_BYTES_MAX: Final = 8 * 1024 * 1024
"""The limit for the size of an answer. Only a single larger run may exceed it."""
CHECKSUMS_MAX: Final = 2048
CHECKED_BYTES_MAX: Final = 2 * 1024 * 1024
"""The most bytes of records that are checksummed at a time. More would hold the loop for too
long."""


Waited = TypeVar("Waited", LogletOffset, Status)

assert FrameLimits().frame_bytes_max > READ_BYTES_MAX, "an answer fits into a frame"


class _TailWaiter(msgspec.Struct, frozen=True):
    offset: LogletOffset
    committed: bool
    reply: Reply
    until: float


class LogletWorker:
    """One loglet of this log server."""

    def __init__(
        self,
        state: LogletState,
        store: LogStore,
        writer: Writer,
        on_deleted: Callable[[DeleteRange, int], None] = lambda _rows, _records: None,
    ) -> None:
        """Create the worker for a loaded loglet.

        After a trim has deleted rows, `on_deleted` is called with their range and the number of
        records.
        """
        self.state = state
        self._store = store
        self._writer = writer
        self._on_deleted = on_deleted
        self._writes = 0
        self._durable_trim_point = state.trim_point
        self._unsynced_backfills: list[OffsetRange] = []
        self._tail_waiters: list[_TailWaiter] = []
        self._in_flight_waiters: list[tuple[LogletOffset, Reply]] = []
        self._seal_waiters: list[tuple[Status, Reply]] = []

    @property
    def is_idle(self) -> bool:
        """Whether the worker can be dropped and loaded again: no write is in progress and no caller
        waits.
        """
        waiting = self._tail_waiters or self._in_flight_waiters or self._seal_waiters
        return not waiting and not self._writes and not self._unsynced_backfills

    @property
    def waiting(self) -> tuple[int, int]:
        """Two counts: the callers that wait for a seal, and those that wait for a tail."""
        return len(self._seal_waiters), len(self._tail_waiters)

    # ------------------------------------------------------------ writes

    def handle_store(self, store: Store, sender: GenerationalNodeId, reply: Reply) -> None:
        """Store records. The answer comes when they are durable, or at once if the store is
        rejected.
        """
        # If it may fill a gap, the rows that are read for it must include the staged ones.
        may_fill = store.first_offset < self.state.unbroken_from
        if self._writer.is_full or (may_fill and not self._writer.settle()):
            reply(self.state.header(Status.DROPPED))
            return
        decision = self.state.admit(store, sender)
        match decision:
            case Admit():
                self._stage(store, decision, reply)
            case AlreadyDurable():
                reply(self.state.header())
            case WaitInFlight(tail):
                self._wait(self._in_flight_waiters, tail, reply)
            case WaitForSeal():
                self._wait(self._seal_waiters, Status.SEALED, reply)
            case Reject(status):
                reply(self.state.header(status))
            case _:
                assert_never(decision)
        if self._tail_waiters:
            self._wake_tail_waiters()

    def handle_tail_notice(self, message: TailUpdate) -> None:
        """Record a new global tail, and answer the callers that wait for it."""
        self.state.release(message.known_global_tail)
        self._wake_tail_waiters()

    def handle_seal(self, seal: Seal, reply: Reply) -> None:
        """Seal the loglet. The answer comes when the seal and all earlier writes are durable."""
        decision = self.state.begin_seal(seal)
        match decision:
            case PersistSeal(persist):
                self._wait(self._seal_waiters, Status.OK, reply)
                row = persisted_row(self.state.loglet, persist)
                self._write([row], self._seal_written)
            case AlreadySealed():
                reply(self.state.header())
            case WaitForSeal():
                self._wait(self._seal_waiters, Status.OK, reply)
            case Reject(status):
                reply(self.state.header(status))
            case _:
                assert_never(decision)

    def handle_trim(self, trim: TrimLoglet, reply: Reply) -> None:
        """Trim the loglet. The answer comes when the trim point is durable. The records are deleted
        afterwards.
        """
        records = trim.trim_point - self.state.trim_point
        decision = self.state.trim(trim)
        match decision:
            case PersistTrim(persist):
                row = persisted_row(self.state.loglet, persist)
                point = persist.trim_point
                self._write([row], lambda done: self._trim_written(point, records, reply, done))
            case AlreadyTrimmed() if trim.trim_point > self._durable_trim_point:
                # A crash could still undo the earlier trim, so the answer waits for its sync.
                self._write([], partial(self._answer_trim, reply))
            case AlreadyTrimmed():
                self._answer_trim(reply, done=True)
            case Reject(status):
                reply(TrimReply(self.state.header(status), self._durable_trim_point))
            case _:
                assert_never(decision)

    def fail_safe(self) -> None:
        """Reject all callers that wait for the disk, because it failed."""
        self.state.fail_safe()
        waiting = [reply for _, reply in self._in_flight_waiters]
        waiting += [reply for _, reply in self._seal_waiters]
        self._in_flight_waiters, self._seal_waiters = [], []
        for reply in waiting:
            reply(self.state.header(Status.DISABLED))

    # ------------------------------------------------------------ reads

    def info(self) -> LogletInfo:
        return self.state.info()

    def wait_for_tail(self, request: WaitForTail, reply: Reply, now: float) -> None:
        """Wait for a tail. The answer comes when the loglet reaches it or is sealed, or from
        `expire_waits`.
        """
        waiter = _TailWaiter(request.offset, request.committed, reply, now + TAIL_WAIT_MAX_S)
        if self._is_due(waiter):
            reply(self.state.header())
        elif len(self._tail_waiters) >= WAITERS_MAX:
            reply(self.state.header(Status.DROPPED))
        else:
            self._tail_waiters.append(waiter)

    def expire_waits(self, now: float) -> bool:
        """Answer callers that have waited too long for a tail. True while others still wait."""
        expired = [waiter for waiter in self._tail_waiters if waiter.until <= now]
        self._tail_waiters = [waiter for waiter in self._tail_waiters if waiter.until > now]
        for waiter in expired:
            waiter.reply(self.state.header())
        return bool(self._tail_waiters)

    def records(self, request: GetRecords) -> Records:
        """The stored records of the requested window."""
        first, tail = self.state.readable(request)
        if tail > self.state.local_tail:
            self._writer.settle()  # other log servers have committed what is only staged here
        window = OffsetRange(first, tail)
        runs, next_offset = loglet_runs.answer(
            self._store.runs(self.state.loglet, window) if first < tail else [],
            window,
            min(request.bytes_max, READ_BYTES_MAX),
        )
        return Records(self.state.header(), self.state.trim_point, next_offset, runs)

    def digest(self, request: GetDigest) -> Digest:
        """The offsets that are stored here undamaged; a corrupted row does not hide the others. The
        window is inclusive, and clipped to offsets that can exist.
        """
        tail = LogletOffset(min(request.to_offset + 1, self.state.local_tail))
        window = OffsetRange(request.from_offset, LogletOffset(max(request.from_offset, tail)))
        runs = self._store.sound_runs(self.state.loglet, window)
        spans = [span for run in runs for span in self._durable_parts(loglet_runs.span(run))]
        entries = loglet_runs.digest(spans, window, self.state.trim_point)
        return Digest(self.state.header(), entries)

    def checksums(self, request: GetChecksums) -> Checksums:
        """The checksums of the window's durable records.

        The answer may cover only its beginning.
        """
        first, stop = request.from_offset, max(request.from_offset, request.to_offset)
        stop = LogletOffset(min(stop, first + CHECKSUMS_MAX))
        trim_point = self.state.trim_point
        tail = LogletOffset(min(stop, self.state.local_tail))
        window = OffsetRange(LogletOffset(max(first, trim_point + 1)), tail)
        sums, answered = self._sums(window) if window.first < window.tail else ([], tail)
        next_offset = stop if answered >= tail else answered
        return Checksums(self.state.header(), trim_point, next_offset, sums)

    # ------------------------------------------------------------ inside

    def _sums(self, window: OffsetRange) -> tuple[list[ChecksumRun], LogletOffset]:
        """Compute the checksums of durable records, up to a corrupted row or the size limit.

        Also returns the offset at which the next request should begin.
        """
        sums: list[ChecksumRun] = []
        position, room = window.first, CHECKED_BYTES_MAX
        try:
            for run in self._store.runs(self.state.loglet, window):
                if room <= 0:
                    return sums, run.first_offset
                room -= len(run.body)
                inside = loglet_runs.part(run, window)
                spans = self._durable_parts(loglet_runs.span(inside))
                sums += [loglet_runs.checksums(loglet_runs.part(inside, span)) for span in spans]
                position = loglet_runs.span(inside).tail
        except CorruptStore:
            if position == window.first:
                raise
            return sums, position
        return sums, window.tail

    def _durable_parts(self, span: OffsetRange) -> list[OffsetRange]:
        """The parts of a stored span that are durable."""
        parts = [span]
        for backfill in self._unsynced_backfills:
            parts = [rest for one in parts for rest in loglet_runs.holes([backfill], one)]
        return parts

    def _stage(self, store: Store, admit: Admit, reply: Reply) -> None:
        if not admit.backfill and admit.skip == 0:
            rows: list[Change] = [run_row(store.loglet, store, self.state.known_global_tail)]
        else:
            try:
                rows = self._missing_rows(store, admit)
            except (CorruptStore, StoreError):
                # The state counts it as staged, but it is not. So no later store may succeed.
                self.fail_safe()
                reply(self.state.header(Status.DISABLED))
                return
        if admit.persist is not None:
            rows.append(persisted_row(self.state.loglet, admit.persist))
        backfill = None
        if admit.backfill:
            # Until the sync, a repair must not count these rows as a copy: a crash may lose them.
            self._unsynced_backfills.append(backfill := OffsetRange(admit.first_offset, admit.tail))
        self._writes += 1
        self._writer.stage(rows, partial(self._store_written, admit.tail, backfill, reply))

    def _write(self, rows: Sequence[Change], on_durable: OnDurable) -> None:
        self._writes += 1
        self._writer.stage(rows, partial(self._written, on_durable))

    def _written(self, on_durable: OnDurable, done: bool) -> None:
        self._writes -= 1
        on_durable(done)

    def _missing_rows(self, store: Store, admit: Admit) -> list[Change]:
        loglet, known = self.state.loglet, self.state.known_global_tail
        window = OffsetRange(admit.first_offset, admit.tail)
        missing = [window]
        if admit.backfill:
            stored = (loglet_runs.span(run) for run in self._store.sound_runs(loglet, window))
            missing = loglet_runs.holes(stored, window)
        return [run_row(loglet, _part(store, span), known) for span in missing]

    def _store_written(
        self, tail: LogletOffset, backfill: OffsetRange | None, reply: Reply, done: bool
    ) -> None:
        self._writes -= 1
        if not done:
            reply(self.state.header(Status.DISABLED))
            return
        if backfill is not None:
            self._unsynced_backfills.remove(backfill)
        self.state.durable(tail)
        reply(self.state.header())
        if self._in_flight_waiters or self._tail_waiters:
            self._wake_in_flight_waiters()
            self._wake_tail_waiters()

    def _wake_in_flight_waiters(self) -> None:
        waiting, self._in_flight_waiters = self._in_flight_waiters, []
        for tail, reply in waiting:
            if tail <= self.state.local_tail:
                reply(self.state.header())
            else:
                self._in_flight_waiters.append((tail, reply))

    def _seal_written(self, done: bool) -> None:
        if done:
            # Only after the sync: a crash must not reopen a loglet that was reported as sealed.
            self.state.seal_durable()
        waiting, self._seal_waiters = self._seal_waiters, []
        for status, reply in waiting:
            reply(self.state.header(status if done else Status.DISABLED))
        self._wake_tail_waiters()

    def _trim_written(
        self, trim_point: LogletOffset, records: int, reply: Reply, done: bool
    ) -> None:
        if done:
            assert self._durable_trim_point < trim_point <= self.state.trim_point, (
                "trims became durable out of order"
            )
            self._durable_trim_point = trim_point
            self.state.durable(LogletOffset(trim_point + 1))
            self._wake_in_flight_waiters()
            self._wake_tail_waiters()
            # Only now: deleted records without a durable trim point would look lost.
            self._delete_below(trim_point, records)
        self._answer_trim(reply, done)

    def _answer_trim(self, reply: Reply, done: bool) -> None:
        status = Status.OK if done else Status.DISABLED
        reply(TrimReply(self.state.header(status), self._durable_trim_point))

    def _delete_below(self, trim_point: LogletOffset, records: int) -> None:
        """Delete the trimmed rows. If a corrupted row prevents it, they stay: the trim is valid all
        the same, and the log server must go on.
        """
        try:
            rows = self._store.rows_below(self.state.loglet, trim_point)
        except (CorruptStore, StoreError) as error:
            logger.warning(
                "trimmed records not deleted",
                loglet=loglet_text(self.state.loglet),
                reason=str(error),
            )
            return
        self._write([rows], lambda done: self._on_deleted(rows, records) if done else None)

    def _wait(self, waiters: list[tuple[Waited, Reply]], awaited: Waited, reply: Reply) -> None:
        # While the disk hangs, the retries of callers would pile up without limit.
        if len(waiters) >= WAITERS_MAX:
            reply(self.state.header(Status.DROPPED))
        else:
            waiters.append((awaited, reply))

    def _wake_tail_waiters(self) -> None:
        waiting, self._tail_waiters = self._tail_waiters, []
        for waiter in waiting:
            if self._is_due(waiter):
                waiter.reply(self.state.header())
            else:
                self._tail_waiters.append(waiter)

    def _is_due(self, waiter: _TailWaiter) -> bool:
        tail = self.state.known_global_tail
        if not waiter.committed:
            tail = max(tail, self.state.local_tail)
        return waiter.offset <= tail or self.state.sealed


def _part(store: Store, span: OffsetRange) -> StoredRun:
    batch = RecordBatch(store.count, store.body)
    kept = cut(batch, span.first - store.first_offset, span.tail - span.first)
    return StoredRun(span.first, kept.count, kept.body)
