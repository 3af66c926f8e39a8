"""Time formats: the hybrid timestamp of metadata objects (milliseconds since 2022 above a 22-bit
counter), and the text in the HTTP APIs.
"""

from __future__ import annotations

from datetime import UTC, datetime
from functools import lru_cache

LAST_MS = 253_402_300_799_999
"""The end of the year 9999, and of Python's dates. A later time is shown as this one."""
HLC_EPOCH_MS = 1_640_995_200_000
_COUNTER_BITS = 22
_SECOND_TEXTS_MAX = 64


def hlc(unix_ms: int, counter: int = 1) -> int:
    """The hybrid timestamp of a time. The counter must not be zero."""
    return (max(0, unix_ms - HLC_EPOCH_MS) << _COUNTER_BITS) | counter


def moment_text(unix_ms: int) -> str:
    """A time as text with nanoseconds, such as `2026-11-23T06:39:17.466000000Z`."""
    unix_ms = min(unix_ms, LAST_MS)
    return f"{_second_text(unix_ms // 1000)}.{unix_ms % 1000:03}000000Z"


@lru_cache(_SECOND_TEXTS_MAX)
def _second_text(unix_s: int) -> str:
    return datetime.fromtimestamp(unix_s, UTC).isoformat()[:19]
