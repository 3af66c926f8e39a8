"""Durations in the HTTP APIs.

    2s · 1m 30s · 1h30m · 500ms · 2 days     parsed, and printed by the admin API and metadata
    PT0.5S · P1DT2H · 00:00:02 · 1d 06:00:00 · 0     parsed as well

Units are in lower case, from large to small, each at most once. Only the last part may have a
fraction, and days and weeks must not. Years and months must be zero, and so must a negative
duration (`-0s`, `0s ago`). This is the notation of Restate's tools, so that a client works with
both servers.

Configuration files accept further forms (`node.config.values`). All results are in milliseconds.
Smaller fractions are rounded up, so that no timer fires early.
"""

from __future__ import annotations

import re
from fractions import Fraction
from functools import lru_cache
from math import inf
from typing import Final

from restate_node.types.texts.timestamps import LAST_MS

EXPECTED: Final = "write a duration such as 500ms, 10s, 1m 30s, 2h, 1d or PT10S"
TEXT_CHARACTERS_MAX: Final = 256
DURATION_MS_MAX: Final = 1 << 53
PARSED_MAX: Final = 256

_SECOND_MS = 1000
_MINUTE_MS = 60 * _SECOND_MS
_HOUR_MS = 60 * _MINUTE_MS
_DAY_MS = 24 * _HOUR_MS
_WEEK_MS = 7 * _DAY_MS
_UNITS: dict[str, Fraction] = {
    word: length
    for words, length in (
        ("ns nsec nsecs nano nanos nanosecond nanoseconds", Fraction(1, 1_000_000)),
        ("us µs usec usecs micro micros microsecond microseconds", Fraction(1, 1000)),
        ("ms msec msecs milli millis millisecond milliseconds", Fraction(1)),
        ("s sec secs second seconds", Fraction(_SECOND_MS)),
        ("m min mins minute minutes", Fraction(_MINUTE_MS)),
        ("h hr hrs hour hours", Fraction(_HOUR_MS)),
        ("d day days", Fraction(_DAY_MS)),
        ("w wk wks week weeks", Fraction(_WEEK_MS)),
        ("mo mos month months", Fraction(30 * _DAY_MS)),
        ("y yr yrs year years", Fraction(365 * _DAY_MS)),
    )
    for word in words.split()
}
_NEGATIVE = re.compile(r"-(.+)|(.*[^\s,])\s+ago", re.DOTALL)
_PART = re.compile(r"([0-9]{1,19})([.,][0-9]{1,9})?\s*([a-zµ]+)(?:,\s+|\s*)")
_CLOCK = re.compile(r"([0-9]{1,19}):([0-9]{1,19}):([0-9]{1,19}(?:[.,][0-9]{1,9})?)\s*")
_WHOLE, _NUMBER = r"([0-9]{1,19})", r"([0-9]{1,19}(?:[.,][0-9]{1,9})?)"
_ISO = re.compile(
    rf"\+?P(?:0+Y)?(?:0+M)?(?:{_WHOLE}W)?(?:{_WHOLE}D)?"
    rf"(?:T(?:{_NUMBER}H)?(?:{_NUMBER}M)?(?:{_NUMBER}S)?)?",
    re.IGNORECASE,
)
_ISO_UNITS = ("w", "d", "h", "m", "s")
_PRINTED = (("d", _DAY_MS), ("h", _HOUR_MS), ("m", _MINUTE_MS), ("s", _SECOND_MS), ("ms", 1))


@lru_cache(maxsize=PARSED_MAX)
def parse_duration_ms(text: str) -> int:
    """Parse both notations. Raises ValueError with the expected format. Results are cached, because
    clients send few different values.
    """
    if not text or len(text) > TEXT_CHARACTERS_MAX:
        raise ValueError(EXPECTED)
    if text == "0":
        return 0
    negative = _NEGATIVE.fullmatch(text)
    amount = text if negative is None else negative[1] or negative[2]
    exact = _of_iso(amount) if amount.lstrip("+")[:1] in ("P", "p") else _of_words(amount)
    if exact is None or (negative and exact):
        raise ValueError(f"{text!r}: {EXPECTED}")
    whole = -int(-exact // 1)
    if whole > DURATION_MS_MAX:
        raise ValueError(f"{text!r} is longer than 285,000 years")
    return whole


def duration_text(duration_ms: int) -> str:
    """Format a duration, such as `1d`, `1m 30s` or `500ms`. Zero is `0s`."""
    assert duration_ms >= 0, f"{duration_ms} ms is no duration"
    parts: list[str] = []
    for unit, length in _PRINTED:
        count, duration_ms = divmod(duration_ms, length)
        if count:
            parts.append(f"{count}{unit}")
    return " ".join(parts) or "0s"


def shown_duration_text(duration_ms: int) -> str:
    """A duration in an answer of the admin API: at most 8,030 years, as in SQL. Restate's command
    rejects the whole answer if one duration exceeds 20,000 years.
    """
    return duration_text(min(duration_ms, LAST_MS))


def _of_words(written: str) -> Fraction | None:
    total, position, above = Fraction(0), 0, inf
    while position < len(written):
        clock = _CLOCK.fullmatch(written, position)
        if clock is not None:
            hours = _of_parts(clock.groups(), _ISO_UNITS[2:])
            return total + hours if above >= _DAY_MS else None
        part = _PART.match(written, position)
        unit = _UNITS.get(part[3]) if part else None
        if part is None or unit is None or unit >= above:
            return None
        if unit > _WEEK_MS and int(part[1]):
            return None
        position, above = part.end(), unit
        if part[2] is not None and (position < len(written) or unit >= _DAY_MS):
            return None
        total += _number(part[1] + (part[2] or "")) * unit
    return total


def _of_iso(written: str) -> Fraction | None:
    found = _ISO.fullmatch(written)
    if found is None or written[-1] in "PpTt":
        return None
    given = [amount for amount in found.groups() if amount is not None]
    if not all(amount.isdigit() for amount in given[:-1]):
        return None
    return _of_parts(found.groups(), _ISO_UNITS)


def _of_parts(amounts: tuple[str | None, ...], units: tuple[str, ...]) -> Fraction:
    return sum(
        (
            _number(amount) * _UNITS[unit]
            for amount, unit in zip(amounts, units, strict=True)
            if amount is not None
        ),
        Fraction(0),
    )


def _number(text: str) -> Fraction:
    return Fraction(text.replace(",", "."))
