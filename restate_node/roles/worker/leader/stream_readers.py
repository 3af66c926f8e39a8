"""Answers the readers of streams at the leader of a partition.

    ReadStream ─▶ news? ─yes─▶ a page
                    └─no─▶ a new row, the end, another activity, or `ROUND_S` ─▶ a page, maybe empty

A reader has one request at a time, so a slow one costs the leader nothing.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from functools import partial
from hashlib import blake2s
from typing import Final

from restate_node.fabric.router import Reply
from restate_node.protocol.invocation.stream_cursor import MARK_BITS
from restate_node.protocol.partition.effects import Effect, EntriesStored, RunInvocation, StopRun
from restate_node.protocol.partition.flow.tree import read_ticket
from restate_node.protocol.partition.invocations.stages import Phase, Stage
from restate_node.protocol.partition.rows.invocation_table import InvocationRecord, read_invocation
from restate_node.protocol.partition.rows.journal_table import POINT_READS_MAX
from restate_node.protocol.partition.rows.stream_table import (
    decode_row,
    is_incomplete,
    read_head,
    row_key,
)
from restate_node.protocol.partition.rows.value_table import large_value_in
from restate_node.roles.worker.invoker.invoker import Invoker
from restate_node.roles.worker.replica.partition_store import PartitionStore
from restate_node.runtime.timeouts import Timeouts
from restate_node.types.execution.invocations import Outcome, RawInvocationId, Success
from restate_node.types.execution.stream_rows import Chunks, StreamRow, size_of
from restate_node.types.messages.fabric import RpcCode, RpcFailure
from restate_node.types.messages.streams import (
    InvocationActivity,
    ReadStatus,
    ReadStream,
    StreamPage,
)

ROUND_S: Final = 15.0
"""How long a reader's request waits for news. It is shorter than a round of `PartitionClient`, and
than the time that proxies allow for silence."""
WAITING_MAX: Final = 100_000
PAGE_BYTES_MAX: Final = 64 * 1024
"""A page ends with the row that reaches this size."""
PAGE_ROWS_MAX: Final = 256
OUTPUT_BYTES_MAX: Final = 256 * 1024


class StreamReaders:
    """The readers that wait for news on a stream, during one leadership term."""

    def __init__(self, store: PartitionStore, invoker: Invoker) -> None:
        self._store = store
        self._invoker = invoker
        self._timeouts = Timeouts(asyncio.get_running_loop())
        self._count = 0
        self.waiting: dict[RawInvocationId, dict[Reply, tuple[ReadStream, Callable[[], None]]]] = {}
        """The waiting requests by invocation, each with the callback of its timeout."""

    def page(self, request: ReadStream, ended: InvocationRecord | None = None) -> StreamPage:
        """Read the current page of a stream.

        `ended` is the invocation's final record, for the case that the store has already deleted
        it.
        """
        record = read_invocation(self._store, request.invocation) or ended
        length = read_head(self._store, request.invocation).length
        has_waited = ended is not None or request.mark is not None
        if record is None or (record.is_hidden and not length and not has_waited):
            return StreamPage(ReadStatus.NOT_FOUND)
        mark = _mark_of(record)
        if request.mark not in (None, mark) or request.start > length:
            return StreamPage(ReadStatus.OTHER_STREAM)
        rows, stop = self._rows(request.invocation, request.start, length)
        has_ended = record.stage is Stage.COMPLETED and stop == length
        outcome = self._small(record.outcome) if has_ended else None
        return StreamPage(
            ReadStatus.FOUND,
            record.target.service,
            mark,
            rows,
            stop,
            length,
            has_ended,
            outcome,
            self._activity(request.invocation, record),
            is_incomplete(self._store, request.invocation),
        )

    def answer(self, request: ReadStream, page: StreamPage, reply: Reply) -> None:
        """Reply with the page. If it has no news and the reader wants to wait, reply later."""
        if page.status is ReadStatus.FOUND:
            has_news = page.stop > request.start or page.has_ended
            has_news |= request.activity not in (None, page.activity)
        else:
            has_news = request.mark is not None
        if has_news or not request.wait:
            reply(page)
        elif self._count >= WAITING_MAX:
            reply(RpcFailure(RpcCode.OVERLOADED, "too many readers wait for streams; try again"))
        else:
            expire = partial(self._expire, request.invocation, reply)
            self.waiting.setdefault(request.invocation, {})[reply] = request, expire
            self._count += 1
            self._timeouts.set(ROUND_S, expire)

    def wake(self, invocation: RawInvocationId, ended: InvocationRecord | None = None) -> None:
        """Answer the readers of a stream that has grown, or whose invocation has ended.

        Equal requests share a page.
        """
        pages: dict[ReadStream, StreamPage] = {}
        for reply, request in self._take(invocation):
            if (page := pages.get(request)) is None:
                page = pages[request] = self.page(request, ended)
            reply(page)

    def applied(self, effects: list[Effect]) -> None:
        """Wake the readers of each invocation whose activity these effects have changed."""
        for effect in effects:
            if isinstance(effect, (EntriesStored, RunInvocation, StopRun)):
                self._check_activity(effect.invocation)

    def close(self, reason: str) -> None:
        """Fail the waiting readers at the end of the leadership term. They ask the next leader."""
        for invocation in list(self.waiting):
            for reply, _ in self._take(invocation):
                reply(RpcFailure(RpcCode.CONNECTION_LOST, reason))

    def _check_activity(self, invocation: RawInvocationId) -> None:
        if (readers := self.waiting.get(invocation)) is None:
            return
        known = {request.activity for request, _ in readers.values()} - {None}
        record = read_invocation(self._store, invocation) if known else None
        if record is not None and known != {self._activity(invocation, record)}:
            self.wake(invocation)

    def _activity(
        self, invocation: RawInvocationId, record: InvocationRecord
    ) -> InvocationActivity:
        if record.stage is Stage.PAUSED:
            return InvocationActivity.PAUSED
        if record.stage is Stage.READY:
            ticket = read_ticket(self._store, invocation)
            is_retrying = ticket is not None and ticket.phase is Phase.BACKING_OFF
        else:
            run = self._invoker.find(invocation) if record.stage is Stage.INVOKED else None
            is_retrying = run is not None and run.is_retrying
        return InvocationActivity.RETRYING if is_retrying else InvocationActivity.RUNNING

    def _take(self, invocation: RawInvocationId) -> list[tuple[Reply, ReadStream]]:
        readers = self.waiting.pop(invocation, {})
        self._count -= len(readers)
        for _, expire in readers.values():
            self._timeouts.cancel(expire)
        return [(reply, request) for reply, (request, _) in readers.items()]

    def _expire(self, invocation: RawInvocationId, reply: Reply) -> None:
        readers = self.waiting[invocation]
        request, _ = readers.pop(reply)
        self._count -= 1
        if not readers:
            del self.waiting[invocation]
        reply(self.page(request))

    def _rows(
        self, invocation: RawInvocationId, start: int, length: int
    ) -> tuple[tuple[tuple[int, StreamRow], ...], int]:
        """The rows of a page, and the number at which the next page begins."""
        if length - start <= POINT_READS_MAX:
            keys = [row_key(invocation, number) for number in range(start, length)]
            stored = [(key, raw) for key in keys if (raw := self._store.get(key)) is not None]
        else:
            span = row_key(invocation, start), row_key(invocation, length)
            stored = self._store.summaries.scan_some(
                *span, rows_max=PAGE_ROWS_MAX, bytes_max=PAGE_BYTES_MAX, keys_only=False
            )
        rows: list[tuple[int, StreamRow]] = []
        room_bytes = PAGE_BYTES_MAX
        for key, raw in stored:
            rows.append(decode_row(key, raw))
            if isinstance(row := rows[-1][1], Chunks):
                room_bytes -= size_of(row.chunks) + len(row.part) * len(row.chunks)
            if room_bytes <= 0:
                break
        return tuple(rows), rows[-1][0] + 1 if rows else length

    def _small(self, outcome: Outcome | None) -> Outcome | None:
        is_large = isinstance(outcome, Success) and (
            len(outcome.value) > OUTPUT_BYTES_MAX or large_value_in(self._store, outcome.value)
        )
        return None if is_large else outcome


def _mark_of(record: InvocationRecord) -> int:
    """A hash that identifies this invocation to readers. It must not reveal the random seed."""
    identity = b"%d %d" % (record.waiter_seed, record.created_at_ms)
    return int.from_bytes(blake2s(identity, digest_size=MARK_BITS // 8).digest())
