"""Reads a log from an LSN on, without end. `protocol.log.read_cursor` decides the next step, and
this module runs it on the loglets of the chain.

    cursor ─ ReadFrom ──▶ loglet.read ─▶ runs, gaps ─▶ consumer
           ─ AwaitTail ─▶ loglet.wait_for_tail, or a change of the chain
                          sealed: the chain's word where it ends, else ─▶ close
           ─ AwaitChain ▶ a change of the chain

The reader delivers only committed records, in order, each LSN once. If log servers are unavailable,
it waits and retries; it never skips a record. It delivers a trimmed part as a gap, and the consumer
decides what that means.

Most reads are those of a leader, which waits at the tail of its own loglet for the next batch.
While the chain stays the same, such a reader needs no decision, and takes that batch from memory.

The chain records where a sealed loglet ends, normally because the next writer extends it. But the
writer may itself wait for this reader: a replica that replaces a lost leader starts to lead only
after it has read the log. So a reader that has waited for a while closes the log itself.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from functools import partial
from random import Random
from typing import Any, Final, TypeAlias, assert_never

import structlog

from restate_node.bifrost.loglet import Loglet, LogletUnavailable
from restate_node.cluster.metadata.cache import MetadataCache
from restate_node.protocol.log.read_cursor import (
    AwaitChain,
    AwaitTail,
    ReadCursor,
    ReadFrom,
    RecordRun,
    TrimGap,
)
from restate_node.runtime.waiters import wait_at_most
from restate_node.runtime.watch import Watch, first_change, revisions
from restate_node.types.backoff import jittered
from restate_node.types.ids import LogId, SegmentIndex
from restate_node.types.log.chains import Chain, InMemorySegment, ReplicatedSegment, Segment
from restate_node.types.log.offsets import LogletOffset, Lsn, to_lsn

logger = structlog.get_logger(__name__)

RETRY_PAUSE_S: Final = 0.1
COMPLAIN_AFTER_FAILURES: Final = 20
CLOSE_AFTER_S: Final = 2.0
"""How long a reader waits for writers to record the end of a sealed loglet."""

Delivery: TypeAlias = RecordRun | TrimGap
FindLoglet: TypeAlias = Callable[[ReplicatedSegment | InMemorySegment], Loglet]
CloseLog: TypeAlias = Callable[[LogId, SegmentIndex], Awaitable[None]]
"""Ends the log after this segment, unless it already has a next one. Raises LogletUnavailable."""


class LogReader:
    """Reads one log in order, and tracks the next LSN to deliver."""

    def __init__(
        self,
        log: LogId,
        position: Lsn,
        metadata: MetadataCache,
        find_loglet: FindLoglet,
        close: CloseLog,
        rng: Random,
    ) -> None:
        self._log = log
        self._start = position
        self._latest = metadata.chains.watch(log)
        self._find_loglet = find_loglet
        self._close = close
        self._rng = rng
        self._chain: Chain | None = None
        self._cursor: ReadCursor | None = None
        self._at_tail: tuple[ReadCursor, Lsn, Loglet] | None = None
        """The cursor, and the base and loglet of the open segment, if that loglet tells its
        tail.
        """
        self._failures = 0
        self.is_abandoned = False
        """True while the owner has cancelled a read and not started another."""

    @property
    def log(self) -> LogId:
        return self._log

    @property
    def segment(self) -> Segment | None:
        """The segment that holds, or will hold, the next record. None until the log exists."""
        return None if self._chain is None else self._chain.segment_for(self.position)

    @property
    def position(self) -> Lsn:
        """The next LSN to deliver."""
        return self._cursor.position if self._cursor is not None else self._start

    @property
    def tail(self) -> Lsn:
        """The committed tail as far as this node knows it without a request. Never below
        `position`.
        """
        if self._chain is None or self._cursor is None:
            return self._start
        segment = self._chain.tail
        if not isinstance(segment, ReplicatedSegment | InMemorySegment):
            return max(segment.base_lsn, self._cursor.position)
        known = self._find_loglet(segment).known_tail.value.offset
        return max(to_lsn(segment.base_lsn, known), self._cursor.position)

    async def next(self, bytes_max: int) -> Sequence[Delivery]:
        """Wait until the log has something to deliver, and return at least one delivery.

        Cancellation is safe: the position advances only past deliveries that are returned.
        """
        self.is_abandoned = False
        try:
            # This block is only for speed: `_next` delivers the same records.
            if self._at_tail is not None and self._latest.value is self._chain:
                cursor, base, loglet = self._at_tail
                offset, tail = LogletOffset(cursor.position - base + 1), loglet.known_tail
                if tail.value.offset == offset and not tail.value.is_sealed:
                    await tail.next_change(self._latest)
                # A forced seal during the wait may have ended the segment below this batch.
                if self._latest.value is self._chain and (batch := loglet.read_newest(offset)):
                    return (cursor.received_newest(batch),)
            return await self._next(bytes_max)
        except asyncio.CancelledError:
            self.is_abandoned = True
            raise

    async def _next(self, bytes_max: int) -> Sequence[Delivery]:
        cursor = self._cursor or await self._open()
        while True:
            self._follow_chain(cursor)
            step = cursor.next_step()
            try:
                match step:
                    case ReadFrom():
                        answer = await self._find_loglet(step.segment).read(
                            step.first, step.tail, bytes_max
                        )
                        delivered = cursor.received(step, answer)
                        self._failures = 0
                        if delivered:
                            return delivered
                    case AwaitTail():
                        await self._await_tail(cursor, step)
                        self._failures = 0  # or each change of an idle log's segment would add up
                    case TrimGap():
                        return [step]
                    case AwaitChain():
                        await self._latest.changed(self._latest.revision)
                    case _:
                        assert_never(step)
            except LogletUnavailable as error:
                # An attempt can fail at once, so the reader would retry in a busy loop.
                await self._pause(str(error))

    async def _open(self) -> ReadCursor:
        """Return the cursor. Waits until the log exists."""
        while self._cursor is None:
            revision, self._chain = self._latest.revision, self._latest.value
            if self._chain is not None:
                self._cursor = ReadCursor(self._chain, self._start)
            else:
                await self._latest.changed(revision)
        return self._cursor

    def _follow_chain(self, cursor: ReadCursor) -> None:
        chain = self._latest.value
        if chain is not None and chain is not self._chain:
            self._chain, self._at_tail = chain, None
            cursor.chain_changed(chain)

    async def _await_tail(self, cursor: ReadCursor, step: AwaitTail) -> None:
        """Wait until the loglet passes the offset, or the chain records where the segment ends."""
        loglet = self._find_loglet(step.segment)
        self._at_tail = (cursor, step.segment.base_lsn, loglet) if loglet.tells_tail else None
        known = loglet.known_tail.value.offset
        if known >= step.offset:
            cursor.tail_moved(step.segment, known)
            return
        if loglet.known_tail.value.is_sealed:
            # A sealed loglet does not tell where it ends. Only the chain can say that.
            await self._await_end(step.segment)
            return
        chain = self._latest
        if loglet.tells_tail:
            await loglet.known_tail.next_change(chain)
        else:
            # The answer to an append of this node has the tail before any log server knows it.
            await _unless_changed(loglet.wait_for_tail(step.offset), chain, loglet.known_tail)
        cursor.tail_moved(step.segment, loglet.known_tail.value.offset)

    async def _await_end(self, segment: Segment) -> None:
        """Wait until the chain records where the sealed segment ends. If that takes too long, close
        the log.
        """
        try:
            async with asyncio.timeout(jittered(CLOSE_AFTER_S, self._rng)):
                await self._latest.until(lambda chain: chain is not None and chain.tail != segment)
        except TimeoutError:
            # The next writer may be waiting for this reader, and both would wait forever.
            await self._close(self._log, segment.index)

    async def _pause(self, reason: str) -> None:
        """Wait before a retry. A new chain ends the wait: it may say where a sealed loglet ends."""
        self._failures += 1
        if self._failures % COMPLAIN_AFTER_FAILURES == 0:
            logger.warning(
                "log unavailable for reads", log=self._log, lsn=self.position, reason=reason
            )
        pause_s = jittered(RETRY_PAUSE_S, self._rng)
        await wait_at_most(pause_s, self._latest.until(lambda chain: chain is not self._chain))


async def _unless_changed(waiting: Coroutine[Any, Any, None], *watches: Watch[Any]) -> None:
    """Run the coroutine, and raise its exception. A change of a watch cancels it."""
    ended = Watch(None)
    task = asyncio.ensure_future(waiting)
    task.add_done_callback(partial(_on_task_done, ended))
    try:
        await first_change(*revisions(*watches, ended))
    finally:
        task.cancel()
    if task.done():
        task.result()


def _on_task_done(ended: Watch[None], task: asyncio.Task[None]) -> None:
    """Signal that a task has ended. Reads its exception, which asyncio would otherwise report."""
    ended.touch()
    if not task.cancelled():
        task.exception()
