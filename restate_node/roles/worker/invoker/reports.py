"""Writes the reports of one run to the partition's log, and tracks them until they are stored.

    reported ─▶ written: in the log, and no longer in memory ─▶ stored: in the journal

A report gets its trace context here, and the last report of a run gets the invocation's hook.
Writes to the invocation's stream (`attempt_stream`) keep their order with the reports.
"""

from __future__ import annotations

import asyncio

from restate_node.protocol.invocation.run_state import RunMachine
from restate_node.protocol.partition.rows import stream_table
from restate_node.roles.worker.invoker.attempt_span import AttemptSpan, with_trace
from restate_node.roles.worker.invoker.attempt_stream import AttemptStream
from restate_node.roles.worker.invoker.context import RunContext
from restate_node.roles.worker.invoker.hooks import with_hook
from restate_node.runtime.memory_budget import Reservation
from restate_node.types.execution.invocations import RawInvocationId
from restate_node.types.execution.large_values import Piece, ValueSender
from restate_node.types.execution.progress import JournalEvent, RunEnd
from restate_node.types.execution.targets import Target
from restate_node.types.execution.trace_context import SpanContext
from restate_node.types.wal import AttemptProgress, DiscardUncommitted


class RunReporter:
    """Writes the progress reports of an invocation run to the log, in order.

    It frees the run's memory when all reports are in the log. Its waits are cancellation-safe.
    """

    target: Target | None = None
    """The invocation's target. The run sets it when it has read the record."""
    span: AttemptSpan | None = None
    """The span of the running attempt, if the node has a tracer."""
    parent: SpanContext | None = None
    """Without a tracer: the caller's span, which the handler's callees get, too."""
    stream: AttemptStream | None = None
    """The stream writer of the newest attempt, once that attempt writes."""
    unwritten = 0
    _changed: asyncio.Event | None = None
    """Wakes the run when a report is written or stored. It is created only if the run waits."""

    def __init__(
        self,
        invocation: RawInvocationId,
        run: int,
        context: RunContext,
        machine: RunMachine,
        memory: Reservation,
    ) -> None:
        self._invocation = invocation
        self._run = run
        self._context = context
        self._machine = machine
        self._memory = memory
        self.unstored: list[int] = []
        """The number of entries in each report that is not stored yet."""

    def write(self, progress: AttemptProgress, *, is_on_worker: bool = False) -> None:
        """Write a report. `is_on_worker`: a connected worker has ended the run with it. Raises
        RecordTooLarge.
        """
        if self.span is not None:
            progress = self.span.reported(progress)
        elif self.parent is not None:
            progress = with_trace(progress, self.parent, self._context.rng)
        if progress.end is not None:
            assert self.target is not None, "an attempt precedes each end"
            progress = with_hook(progress, self.target, self._context, is_on_worker=is_on_worker)
        self._context.log.report(progress, self.written)
        self._machine.reported(progress)
        self.unstored.append(len(progress.entries))
        self.unwritten += 1

    def write_events(self, events: tuple[JournalEvent, ...], end: RunEnd | None = None) -> None:
        """Write a report that has no entries, but only events, the end of the run, or both."""
        self.write(AttemptProgress(self._invocation, self._run, (), None, end, events))

    async def write_piece(self, piece: Piece) -> None:
        """Write a piece of a large value in order with the reports, and wait until it is in the
        log. Raises RecordTooLarge.
        """
        async with self._context.services.memory.pieces.slot():
            await self._context.log.write_piece(piece, ValueSender(self._invocation, self._run))
        self._memory.reuse(len(piece.content))

    def open_stream(self) -> AttemptStream:
        """Return the stream writer of the running attempt, and create it if needed."""
        self.stream = self.stream or AttemptStream(self._invocation, self._run, self._context)
        return self.stream

    def drop_drafts(self) -> None:
        """Discard the stream's uncommitted text, including writes that are not applied yet."""
        if self.stream is not None or stream_table.drafts(self._context.store, self._invocation):
            self.stream = None
            self._context.log.report(DiscardUncommitted(self._invocation, self._run), lambda: None)

    def written(self) -> None:
        """Record that the oldest unwritten report is in the log, or will never be."""
        self.unwritten -= 1
        if not self.unwritten:
            self._memory.clear()
            if self._changed is not None:
                self._changed.set()

    def stored(self) -> None:
        """Record that the oldest unstored report is in the journal."""
        del self.unstored[:1]
        if self._changed is not None:
            self._changed.set()

    async def all_stored(self) -> None:
        while self.unstored:
            self._changed = asyncio.Event()
            await self._changed.wait()

    async def all_written(self) -> None:
        while self.unwritten:
            self._changed = asyncio.Event()
            await self._changed.wait()
