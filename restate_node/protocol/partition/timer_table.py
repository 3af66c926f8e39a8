"""Rows of timers, the earliest first.

The leader reads the first rows, and proposes the timers that are due. Each replica that applies the
proposal removes the row, and ignores a second proposal, because the row is gone.
"""

from __future__ import annotations

import struct
from enum import IntEnum
from typing import Final

import msgspec

from restate_node.protocol.partition.tables import (
    CorruptTable,
    Mutation,
    TableReader,
    successor,
)
from restate_node.types.execution.invocations import RAW_ID_BYTES, RawInvocationId

TIMER: Final = b"ti"

_HEAD: Final = struct.Struct(">QB")
_NUMBER: Final = struct.Struct(">I")
_WAITER_SEED: Final = struct.Struct(">Q")
_TIME_MAX: Final = (1 << 63) - 1


class TimerKind(IntEnum):
    """The numbers are stored in rows, so they never change."""

    START = 0
    """A scheduled invocation begins."""
    SLEEP = 1
    """A sleep ends; the number is its completion id."""
    FORGET = 2
    """A completed invocation is forgotten."""
    FORGET_JOURNAL = 3
    FORGET_VALUE = 4
    """A large value without holders is deleted; `invocation` is its reference."""
    SCHEDULE = 8
    """The next moment of a schedule; `invocation` is the schedule's address. Since format 2."""
    ADMIT = 9
    """The scheduler of flow control continues. The id is that of a counter, or zero."""
    RETRY = 10
    """An invocation in a scope has backed off for long enough."""


class Timer(msgspec.Struct, frozen=True, gc=False):
    """An action and its time. `waiter_seed` (see `wal.Respond`) is the value of the row."""

    at_ms: int
    kind: TimerKind
    invocation: RawInvocationId
    number: int = 0
    waiter_seed: int | None = None

    @property
    def key(self) -> bytes:
        """Its row's key without the kind of table."""
        at_ms = self.at_ms
        if not 0 <= at_ms <= _TIME_MAX:
            at_ms = 0 if at_ms < 0 else _TIME_MAX
        return _HEAD.pack(at_ms, self.kind) + self.invocation + _NUMBER.pack(self.number)


def write_timer(timer: Timer) -> Mutation:
    """Set a timer."""
    return Mutation(
        TIMER + timer.key,
        b"" if timer.waiter_seed is None else _WAITER_SEED.pack(timer.waiter_seed),
    )


def without_timer(key: bytes) -> Mutation:
    """Remove a timer; nothing happens when it is not there."""
    return Mutation(TIMER + key, None)


def read_timer(tables: TableReader, key: bytes) -> Timer | None:
    """The timer of that key; None when it has fired, or was removed."""
    value = tables.get(TIMER + key)
    return None if value is None else _timer(key, value)


def first_timers(tables: TableReader, rows_max: int) -> list[Timer]:
    """The earliest timers."""
    rows = tables.scan(TIMER, successor(TIMER), rows_max=rows_max)
    return [_timer(key[len(TIMER) :], value) for key, value in rows]


def _timer(key: bytes, value: bytes) -> Timer:
    stop = _HEAD.size + RAW_ID_BYTES
    try:
        at_ms, kind = _HEAD.unpack_from(key)
        number = _NUMBER.unpack_from(key, stop)[0]
        waiter_seed = _WAITER_SEED.unpack(value)[0] if value else None
        return Timer(
            at_ms, TimerKind(kind), RawInvocationId(key[_HEAD.size : stop]), number, waiter_seed
        )
    except (struct.error, ValueError):
        raise CorruptTable(f"malformed timer {key.hex()}") from None
