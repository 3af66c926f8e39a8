"""Queues the invocation runs of a partition that wait for a concurrency slot.

    Jobs/mail    1 2 3 4 5 6 …  one line for each handler, so that the backlog of one handler
    Jobs/reset   a b            does not hold up the others

There may be millions, so only the front of a line is in memory. The rest is in rows of the leader's
own replica, which last for one term:

    xq | 0 | line u64 | position u64     a run behind the front     invocation
    xq | 1 | invocation                  the same                   line, position, QueuedRun

Driven by the invoker of a partition's leader.
"""

from __future__ import annotations

import struct
from collections import OrderedDict
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from enum import Enum, auto
from itertools import count
from typing import Final, NamedTuple, Protocol

import msgspec

from restate_node.protocol.partition.rows.tables import RUN_QUEUE, TableReader, successor
from restate_node.types.execution.invocations import RawInvocationId

IN_MEMORY_MAX: Final = 128
"""The longest front of a line."""
NAMED_LINES_MAX: Final = 1024
"""The most lines for named jobs, since callers choose the names. Beyond that, new names share the
line of their handler."""
NAME_CHARACTERS_MAX: Final = 256
_BY_POSITION: Final = RUN_QUEUE + b"\x00"
_BY_INVOCATION: Final = RUN_QUEUE + b"\x01"
_POSITION: Final = struct.Struct(">QQ")


class LineKind(Enum):
    """Which runs of a handler a line has. The lines take turns, so that no kind waits behind the
    backlog of another.
    """

    NEW = auto()
    RESUMED = auto()
    """Invocations that have begun, as after a timer."""
    PACED = auto()
    """Jobs that wait for a turn under the limits of their task."""
    CANCELLED = auto()
    """Cancelled invocations, which pass the throttle."""


class Line(NamedTuple):
    """The name of one line."""

    service: str
    handler: str
    kind: LineKind = LineKind.NEW
    job_name: str = ""
    """Set if one handler runs several functions, as a queue of Django does. Jobs that wait for
    other code keep their slots, and so block only the line of their own function."""


class QueuedRun(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A run of an invocation that waits for a concurrency slot: its number, and since when."""

    number: int
    since_ms: int
    is_inherited: bool = False
    """Whether an earlier leader may have begun the run."""


class QueueRows(TableReader, Protocol):
    """The rows of a replica, of which the queue may change those under `RUN_QUEUE`."""

    def change_own(self, rows: Mapping[bytes, bytes | None]) -> None:
        """Put rows, or delete them with None."""
        ...


class _StoredRun(msgspec.Struct, frozen=True, array_like=True, gc=False):
    line: int
    position: int
    run: QueuedRun

    @property
    def key(self) -> bytes:
        return _BY_POSITION + _POSITION.pack(self.line, self.position)


@dataclass(slots=True)
class _Runs:
    """The runs of one line. Invariant: the front is not empty."""

    number: int
    front: OrderedDict[RawInvocationId, QueuedRun] = field(
        default_factory=OrderedDict[RawInvocationId, QueuedRun]
    )
    stored: int = 0
    """How many runs are behind the front."""
    read_to: int = 0
    """No row is before this position. A scan from there passes no deleted rows."""

    def __len__(self) -> int:
        return len(self.front) + self.stored


_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(_StoredRun).decode


class RunQueue:
    """The invocation runs that wait for a concurrency slot, with one line (queue) per handler.

    It holds at most one run of each invocation. Its methods may raise what the reads of rows raise.
    """

    def __init__(self, rows: QueueRows) -> None:
        """`rows` MUST have none of an earlier queue."""
        self._rows = rows
        self._lines: dict[Line, _Runs] = {}
        self._names: dict[int, Line] = {}
        """The lines that have rows, by their numbers."""
        self._numbers = count()
        self.size = 0

    @property
    def has_rows(self) -> bool:
        return bool(self._names)

    def size_of(self, service: str) -> int:
        """How many runs of this service wait."""
        return sum(len(line) for name, line in self._lines.items() if name.service == service)

    def has(self, name: Line) -> bool:
        """Whether a run of this handler waits."""
        return name in self._lines

    def has_room_for(self, name: Line) -> bool:
        """Whether this line exists already, or the limit of lines allows one more."""
        return name in self._lines or len(self._lines) < NAMED_LINES_MAX

    def find(self, invocation: RawInvocationId) -> QueuedRun | None:
        """The waiting run of an invocation."""
        if (name := self._front_with(invocation)) is not None:
            return self._lines[name].front[invocation]
        stored = self._read(invocation)
        return stored and stored.run

    def line_of(self, invocation: RawInvocationId) -> Line | None:
        """The line in which the invocation waits."""
        if (name := self._front_with(invocation)) is not None:
            return name
        stored = self._read(invocation)
        return stored and self._names[stored.line]

    def services(self) -> Iterator[tuple[str, int, int]]:
        """For each handler's queue, yield its service, its length, and since when runs wait.

        That time is the oldest of the front. A new leader queues runs by their random ids, so it
        is a good estimate then, too.
        """
        for name, line in self._lines.items():
            yield name.service, len(line), min(run.since_ms for run in line.front.values())

    def add(self, name: Line, invocation: RawInvocationId, run: QueuedRun) -> None:
        """Append a run to the line of its handler."""
        if (line := self._lines.get(name)) is None:
            line = self._lines[name] = _Runs(next(self._numbers))
        assert invocation not in line.front, "an invocation waits only once"
        self.size += 1
        if not line.stored and len(line.front) < IN_MEMORY_MAX:
            line.front[invocation] = run
            return
        stored = _StoredRun(line.number, next(self._numbers), run)
        rows = {stored.key: invocation, _BY_INVOCATION + invocation: _encode(stored)}
        self._rows.change_own(rows)
        self._names[line.number] = name
        line.stored += 1

    def pop(self, name: Line) -> tuple[RawInvocationId, QueuedRun]:
        """Take the next run of a handler, which MUST have one."""
        invocation = next(iter(self._lines[name].front))
        return invocation, self._take(name, invocation)

    def remove(self, invocation: RawInvocationId) -> bool:
        """Take out the run of an invocation. False if none waits."""
        if (name := self._front_with(invocation)) is not None:
            self._take(name, invocation)
            return True
        if (stored := self._read(invocation)) is not None:
            self._delete(invocation, stored)
            self.size -= 1
        return stored is not None

    def _front_with(self, invocation: RawInvocationId) -> Line | None:
        return next((name for name, line in self._lines.items() if invocation in line.front), None)

    def _take(self, name: Line, invocation: RawInvocationId) -> QueuedRun:
        line = self._lines[name]
        if line.stored and len(line.front) == 1:  # First, so that a failed read loses no run.
            self._fill(line)
        run = line.front.pop(invocation)
        if not line.front:
            del self._lines[name]
        self.size -= 1
        return run

    def _fill(self, line: _Runs) -> None:
        start = _BY_POSITION + _POSITION.pack(line.number, line.read_to)
        end = successor(_BY_POSITION + line.number.to_bytes(8))
        for _, row in self._rows.scan(start, end, rows_max=min(line.stored, IN_MEMORY_MAX)):
            stored = self._read(invocation := RawInvocationId(row))
            assert stored is not None, "a run has both of its rows"
            self._delete(invocation, stored)
            line.front[invocation], line.read_to = stored.run, stored.position + 1

    def _read(self, invocation: RawInvocationId) -> _StoredRun | None:
        row = self._rows.get(_BY_INVOCATION + invocation) if self._names else None
        return None if row is None else _decode(row)

    def _delete(self, invocation: RawInvocationId, stored: _StoredRun) -> None:
        self._rows.change_own({stored.key: None, _BY_INVOCATION + invocation: None})
        line = self._lines[self._names[stored.line]]
        line.stored -= 1
        if not line.stored:
            del self._names[stored.line]
