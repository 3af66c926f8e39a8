"""A reader's position in a log: decides which loglet to ask next, and what to deliver.

A log is a chain of loglets. The cursor follows it by LSN, record after record, and never passes the
committed part:

    chain      | segment 0, sealed | segment 1, sealed     | segment 2, open ...
    LSN        1                   40                      90
               trimmed ─── 25       ^ position                    ^ global tail
    delivers TrimGap(1..25) Run(26) Run(33) | Run(40) ...

- Below the head of the chain, or below a loglet's trim point, records are deleted. The cursor
  delivers one `TrimGap`, and the consumer decides whether it can continue, for example from a
  snapshot.
- In the open segment, the limit is the global tail: the highest value in any answer.
- In a sealed segment, the limit is the base of the next segment, which the chain has fixed. All
  records below it are replicated, but log servers may not know that. So such reads ask for records
  above their global tail.
- A log server may lack records that others have. The reader then asks the next one.

Invariants: deliveries are contiguous, including gaps. Each LSN is delivered once. Nothing at or
above the limit is delivered, whatever an answer contains.

Driven by the reader of `bifrost`, which sends GetRecords and WaitForTail and watches the chain.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TypeAlias

import msgspec

from restate_node.protocol.log.loglet_runs import OffsetRange, part
from restate_node.types.log.chains import (
    Chain,
    InMemorySegment,
    ReplicatedSegment,
    SealMarker,
    Segment,
)
from restate_node.types.log.offsets import OLDEST_OFFSET, LogletOffset, Lsn, to_lsn, to_offset
from restate_node.types.log.records import RecordBatch
from restate_node.types.messages.log import Records, StoredRun

LogletSegment: TypeAlias = ReplicatedSegment | InMemorySegment


class ReadFrom(msgspec.Struct, frozen=True):
    """Read `[first, tail)` from a log server of the segment's loglet."""

    segment: LogletSegment
    first: LogletOffset
    tail: LogletOffset
    beyond_global_tail: bool


class AwaitTail(msgspec.Struct, frozen=True):
    """All records known to be committed were read. Wait until the loglet passes `offset`."""

    segment: LogletSegment
    offset: LogletOffset


class AwaitChain(msgspec.Struct, frozen=True):
    """The log is sealed here. Wait for the next segment."""


class TrimGap(msgspec.Struct, frozen=True):
    """The LSNs `[first, last]`, inclusive, are trimmed."""

    first: Lsn
    last: Lsn


class RecordRun(msgspec.Struct, frozen=True):
    """Consecutive records, starting at `first`."""

    first: Lsn
    batch: RecordBatch


ReadStep: TypeAlias = ReadFrom | AwaitTail | AwaitChain | TrimGap


class ReadCursor:
    """One reader's position. Deliveries advance it."""

    __slots__ = ("_chain", "_end", "_global_tail", "_segment", "position")

    def __init__(self, chain: Chain, position: Lsn) -> None:
        self._chain = chain
        self._segment: Segment | None = None
        """The segment at the position. None below the head of the chain."""
        self._end: Lsn | None = None
        """Where the next segment begins, if there is one."""
        self._global_tail = OLDEST_OFFSET
        self.position = position
        self._enter()

    def chain_changed(self, chain: Chain) -> None:
        """Use a newer version of the chain. The known tail of an open segment is kept."""
        self._chain = chain
        self._enter()

    def tail_moved(self, segment: Segment, known_global_tail: LogletOffset) -> None:
        """Record that everything below this tail is committed in the segment. Ignored if the cursor
        is in another segment.
        """
        current = self._segment
        if current is None or current.index != segment.index:
            # Each loglet has its own offsets. Another's tail would release uncommitted records.
            return
        if known_global_tail > self._global_tail:
            self._global_tail = known_global_tail

    def next_step(self) -> ReadStep:
        """Decide what to do now. A returned `TrimGap` counts as delivered."""
        segment = self._segment
        if segment is None:
            return self._skip(self._chain.head.base_lsn)
        if isinstance(segment, SealMarker):
            return AwaitChain()
        window = self._window(segment)
        if window.first >= window.tail:
            return AwaitTail(segment, LogletOffset(window.first + 1))
        return ReadFrom(segment, window.first, window.tail, self._end is not None)

    def received(self, asked: ReadFrom, answer: Records) -> tuple[TrimGap | RecordRun, ...]:
        """Deliver the records that continue at the position, and ignore the rest of the answer."""
        self.tail_moved(asked.segment, answer.header.known_global_tail)
        segment = self._segment
        if segment is None or isinstance(segment, SealMarker):
            return ()
        if segment.index != asked.segment.index:
            return ()  # The records of a finished segment would get the LSNs of this one.
        window = self._window(segment)
        trimmed = LogletOffset(min(answer.trim_point + 1, window.tail))
        if trimmed <= window.first:
            return tuple(self._take(segment, answer.runs, window))
        gap = self._skip(to_lsn(segment.base_lsn, trimmed))
        return gap, *self._take(segment, answer.runs, OffsetRange(trimmed, window.tail))

    def received_newest(self, batch: RecordBatch) -> RecordRun:
        """Deliver records of the open segment. They MUST be committed, and be the next ones."""
        assert self._end is None, "only the chain says where a sealed segment ends"
        first = self.position
        self.position = Lsn(first + batch.count)
        return RecordRun(first, batch)

    def _take(
        self, segment: LogletSegment, runs: Sequence[StoredRun], window: OffsetRange
    ) -> list[RecordRun]:
        """Deliver the stored records from the window's start up to its end, or to the first gap."""
        taken: list[RecordRun] = []
        position = window.first
        for run in runs:
            if run.first_offset + run.count <= position:
                continue
            if run.first_offset > position or position >= window.tail:
                # Continuing would skip records that this log server lacks, or pass the limit.
                break
            piece = part(run, OffsetRange(position, window.tail))
            first = to_lsn(segment.base_lsn, position)
            taken.append(RecordRun(first, RecordBatch(piece.count, piece.body)))
            position = LogletOffset(position + piece.count)
        self._advance(to_lsn(segment.base_lsn, position))
        return taken

    def _advance(self, to: Lsn) -> None:
        assert to >= self.position, "a reader would deliver records twice"
        assert self._end is None or to <= max(self._end, self.position), "it passed a segment's end"
        self.position = to
        if self._end is not None and to >= self._end:
            self._enter()

    def _enter(self) -> None:
        """Find the segment at the position. Entering another one resets the known tail."""
        segment = self._chain.segment_for(self.position)
        if segment is None or self._segment is None or segment.index != self._segment.index:
            self._global_tail = OLDEST_OFFSET
        self._segment = segment
        self._end = self._chain.head.base_lsn if segment is None else self._chain.end_of(segment)

    def _window(self, segment: LogletSegment) -> OffsetRange:
        """The offsets from the cursor's position to the committed end of the segment."""
        base, end = segment.base_lsn, self._end
        # A sealed loglet may have records beyond its end, whose LSNs belong to the next segment.
        tail = self._global_tail if end is None else to_offset(base, end)
        return OffsetRange(to_offset(base, self.position), tail)

    def _skip(self, to: Lsn) -> TrimGap:
        """Move the cursor to `to`, and return the skipped LSNs as a trim gap."""
        gap = TrimGap(self.position, Lsn(to - 1))
        self._advance(to)
        return gap
