"""The sequencer of a loglet: assigns offsets and acknowledges batches, both in order.

A loglet has exactly one sequencer, in one generation of one node. It assigns offsets to each batch
on arrival and joins waiting batches into groups. Groups are stored separately and may be committed
in any order. But callers get their answers in offset order:

    submit          next_group        (append_wave, many servers)     committed        callers
    batch ──> [ waiting ] ──> group 1 ──────────────────────────────> ✓ ── released ──> OK, offset
    batch ──> [  ....   ] ──> group 2 ──── slow ────>                 ·
    batch ──> [  ....   ] ──> group 3 ──────────────────────────────> ✓    held back by group 2
                                                                      |
                                                     known_global_tail ┘

The order matters, because a caller that gets "committed at 9" may rely on 1 to 8 being permanent.
The global tail is one number for all nodes: readers deliver up to it, and a log server that missed
records jumps to it. If it passed a group that is not committed, log servers would skip records that
may have no copy.

The first group leaves alone. While groups are in flight, the waiting batches form the next one. So
the group size follows the load, without a timer.

Invariants: an offset is assigned only once, even if the append fails. `known_global_tail` only
increases. After `seal` nothing is acknowledged, whatever log servers still answer. After a
permanent failure of a group the caller MUST call `seal`, because no later group can ever be
released.

Driven by the local sequencer of `bifrost`, its only owner. The tokens are the callbacks of its
callers.
"""

from __future__ import annotations

from collections import deque
from dataclasses import asdict, dataclass
from enum import Enum
from typing import Generic, TypeVar

import msgspec

from restate_node.types.log.offsets import OFFSET_MAX, OLDEST_OFFSET, LogletOffset
from restate_node.types.log.records import RecordBatch, join
from restate_node.types.messages.log import AppendStatus

Token = TypeVar("Token")


@dataclass(frozen=True, slots=True)
class SequencerOptions:
    """Limits of one sequencer."""

    window_records_max: int = 65_536
    """The most records that may be waiting or in flight."""
    window_bytes_max: int = 32 * 1024 * 1024
    """The most bytes that may be waiting or in flight. A larger batch is accepted if the window is
    empty."""
    group_bytes_max: int = 1024 * 1024
    """The size limit of one group. A larger batch forms its own group."""
    groups_in_flight_max: int = 4
    """The most groups that are stored at the same time."""

    def validate(self) -> None:
        """Check the limits. Raises ValueError with the limit to change."""
        for name, limit in asdict(self).items():
            if limit < 1:
                raise ValueError(f"{name} must be at least 1")
        if self.group_bytes_max > self.window_bytes_max:
            raise ValueError("group_bytes_max must not exceed window_bytes_max")


class SequencerPhase(Enum):
    """Whether the sequencer is still open for appends, or sealed."""

    OPEN = "open"
    SEALED = "sealed"
    """The sequencer acknowledges nothing any more."""


class OffsetAssigned(msgspec.Struct, Generic[Token], frozen=True):
    """The first offset that the sequencer has assigned to the append identified by `token`."""

    token: Token
    first_offset: LogletOffset


class AppendRefused(msgspec.Struct, frozen=True):
    """The batch got no offset, so it was certainly not written."""

    status: AppendStatus


class StoreGroup(msgspec.Struct, Generic[Token], frozen=True):
    """A group of appended batches that the sequencer sends to the log servers together."""

    first_offset: LogletOffset
    tail: LogletOffset
    """The offset after the last record."""
    batch: RecordBatch
    appends: tuple[OffsetAssigned[Token], ...]


class TailAdvance(msgspec.Struct, Generic[Token], frozen=True):
    """The appends that a commit has completed, and the new global tail to announce.

    Answer the appends with OK, in this order. There are none while an earlier group is pending.
    """

    appends: tuple[OffsetAssigned[Token], ...]
    known_global_tail: LogletOffset


@dataclass(frozen=True, slots=True)
class InDoubtAppends(Generic[Token]):
    """The appends that were still unanswered when the sequencer was sealed."""

    sent: tuple[Token, ...]
    """Appends that may be written, now or later. Writing them again may duplicate them."""
    unsent: tuple[Token, ...]
    """Appends that were certainly not written."""


class Sequencer(Generic[Token]):
    """Assigns the offsets of one loglet, limits its window, and releases batches in order."""

    __slots__ = (
        "_committed",
        "_groups",
        "_next_offset",
        "_options",
        "_waiting",
        "_window_bytes",
        "known_global_tail",
        "phase",
    )

    def __init__(self, options: SequencerOptions, tail: LogletOffset = OLDEST_OFFSET) -> None:
        """The sequencer of a new loglet. Only tests near the last offset pass a `tail`."""
        options.validate()
        self._options = options
        self._next_offset = tail
        self._waiting: deque[StoreGroup[Token]] = deque()
        """Batches that have offsets and were not sent, each as a group of its own."""
        self._groups: deque[StoreGroup[Token]] = deque()
        """Groups that were sent and not released, in the order of their offsets."""
        self._committed: set[LogletOffset] = set()
        """The first offsets of groups that have a write quorum, but wait for an earlier group."""
        self._window_bytes = 0
        """The bytes of all waiting batches, and of all groups in flight."""
        self.known_global_tail = tail
        """The offset after the last released record."""
        self.phase = SequencerPhase.OPEN

    @property
    def window_records(self) -> int:
        """Records with an assigned offset that are not yet released."""
        return self._next_offset - self.known_global_tail

    @property
    def is_idle(self) -> bool:
        """True if nothing is waiting or in flight."""
        return not self._groups and not self._waiting

    def submit(self, batch: RecordBatch, token: Token) -> AppendRefused | None:
        """Assign offsets to the batch and queue it for a group. Returns None if it is accepted."""
        first = self._next_offset
        tail = LogletOffset(first + batch.count)
        if tail <= first:
            return AppendRefused(AppendStatus.MALFORMED)
        if self.phase is not SequencerPhase.OPEN:
            return AppendRefused(AppendStatus.SEALED)
        if tail - 1 > OFFSET_MAX:
            return AppendRefused(AppendStatus.RECONFIGURE)
        # An empty window takes any batch, or a large one would be refused forever.
        if first > self.known_global_tail and self._overflows(batch):
            return AppendRefused(AppendStatus.OVERLOADED)
        self._waiting.append(StoreGroup(first, tail, batch, (OffsetAssigned(token, first),)))
        self._next_offset = tail
        self._window_bytes += len(batch.body)
        return None

    def next_group(self) -> StoreGroup[Token] | None:
        """The next group to store. None if no batch is waiting or enough groups are in flight."""
        if not self._waiting or len(self._groups) >= self._options.groups_in_flight_max:
            return None
        group = self._join_waiting() if len(self._waiting) > 1 else self._waiting.pop()
        sent_tail = self._groups[-1].tail if self._groups else self.known_global_tail
        assert group.first_offset == sent_tail, "the groups have a gap, or overlap"
        assert group.tail == sent_tail + group.batch.count, "offsets and records do not match"
        self._groups.append(group)
        return group

    def committed(self, group: StoreGroup[Token]) -> TailAdvance[Token]:
        """Record that a write quorum has the group. Repeated calls, and calls after a seal, have no
        effect.
        """
        if self.phase is SequencerPhase.SEALED or group.first_offset < self.known_global_tail:
            # The seal, or an earlier release, has answered these callers already.
            return TailAdvance((), self.known_global_tail)
        assert self._groups and group.tail <= self._groups[-1].tail, "the group was never sent"
        if group.first_offset > self.known_global_tail:
            # An earlier group may still fail. The loglet would then end below these records.
            self._committed.add(group.first_offset)
            return TailAdvance((), self.known_global_tail)
        answerable = self._release()
        while self.known_global_tail in self._committed:
            self._committed.remove(self.known_global_tail)
            answerable += self._release()
        return TailAdvance(answerable, self.known_global_tail)

    def seal(self) -> InDoubtAppends[Token]:
        """Stop permanently, and return the appends without an answer. Repeated calls return an
        empty result.
        """
        sent = tuple(placed.token for group in self._groups for placed in group.appends)
        unsent = tuple(placed.token for group in self._waiting for placed in group.appends)
        self.phase = SequencerPhase.SEALED
        self._groups.clear()
        self._waiting.clear()
        self._committed.clear()
        self._window_bytes = 0
        return InDoubtAppends(sent, unsent)

    def _overflows(self, batch: RecordBatch) -> bool:
        return (
            self.window_records + batch.count > self._options.window_records_max
            or self._window_bytes + len(batch.body) > self._options.window_bytes_max
        )

    def _join_waiting(self) -> StoreGroup[Token]:
        """Join as many waiting batches as fit into one group, but at least one."""
        waiting = self._waiting
        joined = [waiting.popleft()]
        room = self._options.group_bytes_max - len(joined[0].batch.body)
        while waiting and len(waiting[0].batch.body) <= room:
            room -= len(waiting[0].batch.body)
            joined.append(waiting.popleft())
        batch = join([one.batch for one in joined])
        appends = tuple([one.appends[0] for one in joined])
        return StoreGroup(joined[0].first_offset, joined[-1].tail, batch, appends)

    def _release(self) -> tuple[OffsetAssigned[Token], ...]:
        """Move the global tail past the oldest group, and return that group's appends."""
        group = self._groups.popleft()
        assert group.first_offset == self.known_global_tail, "the released groups have a gap"
        assert group.first_offset < group.tail <= self._next_offset, "the group left the window"
        self.known_global_tail = group.tail
        self._window_bytes -= len(group.batch.body)
        assert self._window_bytes >= 0, "more bytes were released than submitted"
        assert (
            self._groups
            or self._waiting
            or (not self._window_bytes and group.tail == self._next_offset)
        ), "the window is not empty, although all groups are released"
        return group.appends
