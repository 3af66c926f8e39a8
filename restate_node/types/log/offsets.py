"""Positions in a log.

A **log** is addressed by LSN, starting at 1. A **loglet** stores one segment of it and counts its
own offsets, also starting at 1. The chain maps one to the other: `lsn = base_lsn + offset - 1`. A
*tail* is always the next free position: an empty loglet has tail 1, and a log of three records has
tail 4.

    LSN      1   2   3 | 4   5   6   7
    offset   1   2   3 | 1   2   3   4
             segment 0 | segment 1 (base_lsn 4)       tail: LSN 8, offset 5
"""

from __future__ import annotations

from dataclasses import dataclass
from enum import Enum
from typing import NewType

import msgspec

Lsn = NewType("Lsn", int)
LogletOffset = NewType("LogletOffset", int)

INVALID_LSN = Lsn(0)
OLDEST_LSN = Lsn(1)
OLDEST_OFFSET = LogletOffset(1)
OFFSET_MAX = LogletOffset((1 << 31) - 1)
"""The last offset of a loglet. After it, the chain must be extended."""


class TailState(Enum):
    """Whether a loglet accepts more records."""

    OPEN = "open"
    SEALED = "sealed"


_SEALED = TailState.SEALED


class LogletTail(msgspec.Struct, frozen=True):
    """The next free offset of a loglet, and whether it is final."""

    state: TailState
    offset: LogletOffset

    @property
    def is_sealed(self) -> bool:
        return self.state is _SEALED


@dataclass(frozen=True, slots=True)
class LogTail:
    """The next free LSN of a log."""

    state: TailState
    lsn: Lsn


def to_lsn(base: Lsn, offset: LogletOffset) -> Lsn:
    """The LSN of an offset in the segment that starts at `base`."""
    return Lsn(base + offset - 1)


def to_offset(base: Lsn, lsn: Lsn) -> LogletOffset:
    """The offset of an LSN in the segment that starts at `base`, which must not be above it."""
    assert lsn >= base, f"lsn {lsn} is below the segment's base {base}"
    return LogletOffset(lsn - base + 1)
