"""The kinds of timers, and the start of their keys, which the log and the rows contain."""

from __future__ import annotations

import struct
from enum import IntEnum
from typing import Final

TIMER_HEAD: Final = struct.Struct(">QB")
"""The time in milliseconds, and the kind. The id of an invocation follows."""


class TimerKind(IntEnum):
    """What a timer does when it fires. The numbers are stored in rows, so they never change."""

    START = 0
    """A scheduled invocation begins."""
    SLEEP = 1
    """A sleep ends; the number is its completion id."""
    FORGET = 2
    """A completed invocation is forgotten."""
    FORGET_JOURNAL = 3
    FORGET_VALUE = 4
    """A large value without holders is deleted; `invocation` is its reference."""
    FORGET_PROMISES = 5
    """The promises of a workflow without a run are deleted; `invocation` is the id that its run
    would have. Since format 13."""
    SCHEDULE = 8
    """The next moment of a schedule; `invocation` is the schedule's address. Since format 2."""
    ADMIT = 9
    """The scheduler of flow control continues. The id is that of a counter, or zero."""
    RETRY = 10
    """An invocation in a scope has backed off for long enough."""
    RELEASE = 11
    """A reservation is renewed or ends; `invocation` is its id. Since format 13."""
