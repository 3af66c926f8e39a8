"""Moments and durations for people.

    spoken     4 min ago · in 1 h 59 min · 3 days ago
    precise    1 second and 170 ms ago      (partitions list, as in Restate's manual)
    compact    2m 1s                        (status)
    rough      2 minutes                    (nodes list --extra)

Moments follow `--time-format`: as a distance from now, or as an ISO-8601 or RFC-2822 timestamp.
"""

from __future__ import annotations

from dataclasses import dataclass
from datetime import UTC, datetime
from email.utils import format_datetime
from enum import StrEnum

from restate_node.types.texts.plurals import counted
from restate_node.types.texts.timestamps import LAST_MS

_UNITS_MS = (
    ("year", 31_557_600_000),
    ("month", 2_629_800_000),
    ("week", 604_800_000),
    ("day", 86_400_000),
    ("hour", 3_600_000),
    ("minute", 60_000),
    ("second", 1_000),
)
_COMPACT_UNITS_S = (("d", 86_400), ("h", 3_600), ("m", 60), ("s", 1))


class TimeFormat(StrEnum):
    """How moments are printed."""

    HUMAN = "human"
    ISO8601 = "iso8601"
    RFC2822 = "rfc2822"


@dataclass(frozen=True, slots=True)
class TimeStyle:
    """The format for printing times, and the present time from which `ago` counts."""

    format: TimeFormat
    now_ms: int

    def moment(self, unix_ms: int, *, is_planned: bool = False, is_precise: bool = False) -> str:
        """Format a Unix timestamp in milliseconds.

        The human format shows a future time as "in …" only with `is_planned`. Otherwise it assumes
        clock skew, and shows an age of zero.
        """
        words = precise if is_precise else spoken
        match self.format:
            case TimeFormat.HUMAN if is_planned and unix_ms > self.now_ms:
                return f"in {words(max(1000, unix_ms - self.now_ms))}"
            case TimeFormat.HUMAN:
                return f"{words(max(0, self.now_ms - unix_ms))} ago"
            case TimeFormat.ISO8601:
                return iso8601(unix_ms)
            case TimeFormat.RFC2822:
                return format_datetime(_utc(unix_ms))


def spoken(duration_ms: int) -> str:
    """Format a duration roughly, such as `4 min` or `2 h 15 min`.

    Only durations of one to six hours get a second unit, because the minutes matter there.
    """
    minutes, seconds = divmod(duration_ms // 1000, 60)
    hours, days = minutes // 60, minutes // 1440
    if not hours:
        return f"{minutes} min" if minutes else f"{seconds} s"
    if days < 2:
        return f"{hours} h {minutes % 60} min" if hours < 6 and minutes % 60 else f"{hours} h"
    return f"{days} days" if days < 730 else f"{days // 365} years"


def precise(duration_ms: int) -> str:
    """Format a duration as `11 minutes, 40 seconds and 995 ms`."""
    parts: list[str] = []
    for unit, size in _UNITS_MS:
        count, duration_ms = divmod(duration_ms, size)
        if count:
            parts.append(counted(count, unit))
    if duration_ms or not parts:
        parts.append(f"{duration_ms} ms")
    return " and ".join(filter(None, (", ".join(parts[:-1]), parts[-1])))


def rough(duration_s: int) -> str:
    """Format a duration in its largest unit only, as in `2 minutes`."""
    for unit, size in _UNITS_MS:
        count = duration_s * 1000 // size
        if count:
            return counted(count, unit)
    return "0 seconds"


def compact(duration_s: int) -> str:
    """Format a duration in its two largest units, as in `2m 1s`."""
    parts: list[str] = []
    for unit, size in _COMPACT_UNITS_S:
        count, duration_s = divmod(duration_s, size)
        if count:
            parts.append(f"{count}{unit}")
    return " ".join(parts[:2]) or "0s"


def iso8601(unix_ms: int) -> str:
    """Format a time as `2026-11-23T06:39:55.684+00:00`."""
    return _utc(unix_ms).isoformat(timespec="milliseconds")


def _utc(unix_ms: int) -> datetime:
    seconds, milliseconds = divmod(min(unix_ms, LAST_MS), 1000)
    moment = datetime.fromtimestamp(seconds, tz=UTC)
    return moment.replace(microsecond=milliseconds * 1000)
