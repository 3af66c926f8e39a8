"""Groups of equal invocations, each in the order of time.

    completed Greeter/greet   1 3 4 7 …      rows of the index
    paused    Greeter/greet   2 6            rows of the index
    invoked   Greeter/greet   5 8 9          in memory, unless there are many
                              ▲ merged: 1 2 3 4 …

There are two such orders: by the time of creation, and by that of the last change. A group stores a
lower and an upper bound of its times, so the merge reads a group only when it reaches that
range. A group also stores the longest duration in it: an invocation that ended in the last
hour was created at most that much earlier.

`invocation_index` keeps the groups.
"""

from __future__ import annotations

import struct
from bisect import bisect_left
from collections.abc import Callable, Iterable, Iterator, Mapping
from heapq import heappop, heappush
from itertools import islice
from operator import attrgetter
from typing import Final, NamedTuple, Protocol

import msgspec

from restate_node.protocol.partition.invocations.stages import Stage
from restate_node.protocol.partition.rows.invocation_table import decode_invocation
from restate_node.protocol.partition.rows.tables import INDEX, TableReader, successor
from restate_node.types.execution.invocations import RAW_ID_BYTES, Failure, RawInvocationId
from restate_node.types.execution.targets import TargetKind

WALK_ROWS: Final = (4, 16, 64)
"""Invocations read at a time: few of each group at first, since most lists are short."""

_PREFIXES: Final = {True: INDEX + b"\x02", False: INDEX + b"\x03"}
"""The key prefixes of invocations: by creation (True), or by the last change (False)."""
_OF_KEY: Final = INDEX + b"\x04"
"""The key prefix of the rows by object key. An id begins with the hash of the key, so the
invocations of one key are adjacent."""
PARTITION_KEY_BYTES: Final = 8
_GROUP_NUMBER: Final = struct.Struct(">I")
_TIME: Final = struct.Struct(">Q")
_GROUP_AND_TIME: Final = struct.Struct(">IQ")
_TIME_MAX: Final = (1 << 64) - 1
_BOUNDS: Final = {
    True: (attrgetter("oldest_ms"), attrgetter("newest_ms")),
    False: (attrgetter("first_change_ms"), attrgetter("last_change_ms")),
}
"""The lower and the upper bound of a group's times: of creation (True), or of the last change."""


class GroupKey(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The attributes by which the invocation index groups invocations."""

    stage: Stage
    has_failed: bool
    kind: TargetKind
    service: str
    handler: str
    deployment: str | None = None
    """The deployment on which the invocations have begun."""
    is_scoped: bool = False
    is_in_memory: bool = False
    """Whether the group is an `InvokedGroup`, which has no rows."""


class IndexEntry(msgspec.Struct, frozen=True, gc=False):
    """The position of an invocation in the index."""

    traits: GroupKey
    created_at_ms: int
    modified_at_ms: int
    lasted_ms: int = 0
    """The time from the invocation's creation to its end, if it has ended."""


class InvocationGroup(msgspec.Struct, frozen=True, array_like=True):
    """The size and time bounds of one group of the invocation index.

    `number` is part of the keys of the group's index rows. The time bounds are inclusive.
    """

    number: int
    size: int = 0
    oldest_ms: int = 0
    newest_ms: int = 0
    longest_ms: int = 0
    """The longest duration among the invocations, if they have ended."""
    first_change_ms: int = 0
    last_change_ms: int = 0

    def with_invocation(self, entry: IndexEntry) -> InvocationGroup:
        """The group with one invocation more."""
        created_at_ms, modified_at_ms = entry.created_at_ms, entry.modified_at_ms
        times = created_at_ms, created_at_ms, entry.lasted_ms, modified_at_ms, modified_at_ms
        if self.size:
            times = (
                min(self.oldest_ms, created_at_ms),
                max(self.newest_ms, created_at_ms),
                max(self.longest_ms, entry.lasted_ms),
                min(self.first_change_ms, modified_at_ms),
                max(self.last_change_ms, modified_at_ms),
            )
        return InvocationGroup(self.number, self.size + 1, *times)

    def without_invocation(self) -> InvocationGroup:
        """The group with one invocation less."""
        return msgspec.structs.replace(self, size=self.size - 1)


class InvokedGroup(InvocationGroup, frozen=True):
    """An index group of running invocations, which is kept in memory and has no rows."""

    entries: Mapping[RawInvocationId, IndexEntry] = {}

    @staticmethod
    def of(entries: Mapping[RawInvocationId, IndexEntry]) -> InvokedGroup:
        """The group of these invocations. There must be at least one."""
        created = [entry.created_at_ms for entry in entries.values()]
        changed = [entry.modified_at_ms for entry in entries.values()]
        times = min(created), max(created), 0, min(changed), max(changed)
        return InvokedGroup(-1, len(entries), *times, entries)


def index_entry_of(invocation: RawInvocationId, row: bytes) -> IndexEntry | None:
    """The index entry of an invocation; None if lists must hide it. Raises CorruptTable,
    UnsupportedFormat.
    """
    record = decode_invocation(invocation, row)
    if record.is_hidden:
        return None
    has_failed, lasted_ms, target = False, 0, record.target
    if record.stage is Stage.COMPLETED:
        has_failed = isinstance(record.outcome, Failure)
        lasted_ms = (record.completed_at_ms or 0) - record.created_at_ms
    deployment = None if record.pinned is None else record.pinned.deployment
    called = target.kind, target.service, target.handler, deployment, target.scope is not None
    traits = GroupKey(record.stage, has_failed, *called)
    return IndexEntry(traits, record.created_at_ms, record.modified_at_ms, lasted_ms)


class TimeRange(NamedTuple):
    """Times from `from_ms` on, and before `before_ms`."""

    from_ms: int = 0
    before_ms: int = _TIME_MAX


ALWAYS: Final = TimeRange()


class IndexReader(TableReader, Protocol):
    """Rows that can be read backwards, too."""

    def scan_back(self, start: bytes, end: bytes, *, rows_max: int) -> list[tuple[bytes, bytes]]:
        """Rows of `[start, end)`, the last first, at least one if there is any."""
        ...


class IndexedInvocation(NamedTuple):
    """An invocation's id and its time in the index. Instances sort by time."""

    at_ms: int
    invocation: RawInvocationId


class SortOrder(NamedTuple):
    """How invocations are listed."""

    newest_first: bool
    by_creation: bool = True
    """If False, invocations are ordered by their last change."""

    @property
    def nearest(self) -> Callable[[InvocationGroup], int]:
        """Gives a group's latest time if the newest invocations come first, and otherwise its
        earliest time.
        """
        return _BOUNDS[self.by_creation][self.newest_first]

    def is_beyond(self, at_ms: int, limit_ms: int) -> bool:
        """Whether `at_ms` comes after `limit_ms` in this sort order."""
        return at_ms < limit_ms if self.newest_first else at_ms > limit_ms

    def turn(self, indexed: IndexedInvocation) -> int:
        """The sort key of an invocation: lower values come first."""
        rank = indexed.at_ms << 8 * RAW_ID_BYTES | int.from_bytes(indexed.invocation, "big")
        return -rank if self.newest_first else rank

    def first_turn(self, group: InvocationGroup) -> int:
        """A lower bound of the sort keys of the group's invocations."""
        edge = b"\xff" * RAW_ID_BYTES if self.newest_first else b""
        return self.turn(IndexedInvocation(self.nearest(group), RawInvocationId(edge)))


def in_order(
    tables: IndexReader,
    groups: Iterable[InvocationGroup],
    order: SortOrder,
    after: IndexedInvocation | None = None,
    period_of: Callable[[InvocationGroup], TimeRange] = lambda _: ALWAYS,
) -> Iterator[IndexedInvocation]:
    """Merge the invocations of these groups in sort order, starting after `after`.

    `period_of` limits each group to a time range.
    """
    waiting = sorted((group for group in groups if group.size), key=order.nearest)
    if not order.newest_first:
        waiting.reverse()
    heads: list[tuple[int, IndexedInvocation, Iterator[IndexedInvocation]]] = []

    def read_next(walk: Iterator[IndexedInvocation]) -> None:
        for indexed in walk:
            heappush(heads, (order.turn(indexed), indexed, walk))
            break

    while waiting or heads:
        if waiting and (not heads or order.first_turn(waiting[-1]) <= heads[0][0]):
            group = waiting.pop()
            period = period_of(group)
            if isinstance(group, InvokedGroup):
                read_next(_walk_invoked(group, order, period, after))
            else:
                read_next(_walk(tables, group, order, period, after))
        else:
            _, indexed, walk = heappop(heads)
            yield indexed
            read_next(walk)


def _walk(
    tables: IndexReader,
    group: InvocationGroup,
    order: SortOrder,
    period: TimeRange,
    after: IndexedInvocation | None,
) -> Iterator[IndexedInvocation]:
    """Yield the invocations of one group in sort order.

    It stops after the group's size, to avoid scanning the deleted rows that may follow.
    """
    prefix = _PREFIXES[order.by_creation] + _GROUP_NUMBER.pack(group.number)
    start, end = prefix + _TIME.pack(period.from_ms), prefix + _TIME.pack(period.before_ms)
    if after is not None:
        position = prefix + _TIME.pack(after.at_ms) + after.invocation
        start, end = (
            (start, min(end, position))
            if order.newest_first
            else (max(start, position + b"\x00"), end)
        )
    scan = tables.scan_back if order.newest_first else tables.scan
    left, step = group.size, 0
    while left and (rows := scan(start, end, rows_max=min(left, WALK_ROWS[step]))):
        for key, _ in rows:
            yield _indexed(key)
        last = rows[-1][0]
        start, end = (start, last) if order.newest_first else (last + b"\x00", end)
        left -= len(rows)
        step = min(step + 1, len(WALK_ROWS) - 1)


def _walk_invoked(
    group: InvokedGroup, order: SortOrder, period: TimeRange, after: IndexedInvocation | None
) -> Iterator[IndexedInvocation]:
    if order.by_creation:
        found = sorted((entry.created_at_ms, one) for one, entry in group.entries.items())
    else:
        found = sorted((entry.modified_at_ms, one) for one, entry in group.entries.items())
    start, end = bisect_left(found, (period.from_ms,)), bisect_left(found, (period.before_ms,))
    if after is not None and order.newest_first:
        end = min(end, bisect_left(found, after))
    elif after is not None:
        start = max(start, bisect_left(found, (after.at_ms, after.invocation + b"\x00")))
    positions = range(end - 1, start - 1, -1) if order.newest_first else range(start, end)
    return (IndexedInvocation(*found[at]) for at in positions)


def one_of_each_key(
    tables: IndexReader, traits: GroupKey, group: InvocationGroup, after: bytes = b""
) -> Iterator[RawInvocationId]:
    """Yield one invocation per key from a group of ended invocations, starting after `after`.

    A service without keys yields only one invocation. The ids of scoped invocations do not identify
    their key, so all of them are yielded.
    """
    if not traits.kind.is_keyed:
        found = in_order(tables, [group], SortOrder(newest_first=False)) if not after else ()
        yield from (indexed.invocation for indexed in islice(found, 1))
        return
    prefix = _OF_KEY + _GROUP_NUMBER.pack(group.number)
    alike_bytes = RAW_ID_BYTES if traits.is_scoped else PARTITION_KEY_BYTES
    start = prefix if not after else successor(prefix + after[:alike_bytes])
    while rows := tables.scan(start, successor(prefix), rows_max=1):
        invocation = RawInvocationId(rows[0][0][len(prefix) :])
        yield invocation
        start = successor(prefix + invocation[:alike_bytes])


def index_keys(group: InvocationGroup, entry: IndexEntry, invocation: bytes) -> list[bytes]:
    """The keys of an invocation's rows."""
    keys = [
        _PREFIXES[True] + _GROUP_AND_TIME.pack(group.number, entry.created_at_ms) + invocation,
        _PREFIXES[False] + _GROUP_AND_TIME.pack(group.number, entry.modified_at_ms) + invocation,
    ]
    if entry.traits.stage is Stage.COMPLETED and entry.traits.kind.is_keyed:
        keys.append(_OF_KEY + _GROUP_NUMBER.pack(group.number) + invocation)
    return keys


def _indexed(key: bytes) -> IndexedInvocation:
    at = len(key) - RAW_ID_BYTES
    return IndexedInvocation(_TIME.unpack_from(key, at - _TIME.size)[0], RawInvocationId(key[at:]))
