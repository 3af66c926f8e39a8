"""Translates the cron expressions of other programs to the form that schedules store.

    0 0 12 ? * MONDAY                    ─▶  0 0 12 * * MON
    0 22-2 * * SAT-SUN                   ─▶  0 22,23,0,1,2 * * SAT,SUN
    CRON_TZ=Europe/Paris @midnight       ─▶  @daily, and the field `time_zone`
    @every 5m                            ─▶  the field `every`

Only the form on the right is stored. A spelling that means different times in different programs is
refused. Other mistakes pass through, and `recurrence` reports them. Used by `definition`.
"""

from __future__ import annotations

import re
from typing import Final, NamedTuple

from restate_node.protocol.schedules.recurrence import NICKNAMES, InvalidSchedule


class NormalizedCron(NamedTuple):
    """A cron expression, translated to a schedule's fields `cron`, `every` and `time_zone`."""

    cron: str | None
    every: str | None
    time_zone: str | None


class _Field(NamedTuple):
    """A field of an expression. Its values repeat in a cycle."""

    unit: str
    values: range
    names: tuple[str, ...] = ()

    def value_of(self, text: str) -> int | None:
        if text.upper() in self.names:
            return self.values[self.names.index(text.upper())]
        if self is _WEEKDAY and text == "7":
            return 7
        return int(text) if text.isdecimal() and int(text) in self.values else None

    def text_of(self, value: int) -> str:
        index = (value - self.values[0]) % len(self.values)
        return self.names[index] if self.names else str(self.values[index])


_MONTHS: Final = (
    "january february march april may june july august september october november december"
)
_WEEKDAYS: Final = "sunday monday tuesday wednesday thursday friday saturday"
_DAY: Final = _Field("days of a month", range(1, 32))
_WEEKDAY: Final = _Field(
    "days of a week", range(7), tuple(d[:3].upper() for d in _WEEKDAYS.split())
)
_FIELDS: Final = (
    _Field("seconds", range(60)),
    _Field("minutes", range(60)),
    _Field("hours", range(24)),
    _DAY,
    _Field("months", range(1, 13), tuple(month[:3].upper() for month in _MONTHS.split())),
    _WEEKDAY,
)
_OTHER_NICKNAMES: Final = {"@midnight": "@daily", "@annually": "@yearly"}
_ZONE: Final = re.compile(r"""\s*(?:CRON_)?TZ=["']?([^\s"']*)["']?""", re.IGNORECASE)
_LONG_NAME: Final = re.compile("|".join(f"{_MONTHS} {_WEEKDAYS}".split()), re.IGNORECASE)
_RANGE: Final = re.compile(r"(\w+)-(\w+)(?:/(0*[1-9][0-9]*))?")
_STEP: Final = re.compile(r"/([0-9]+)")
_WEEKDAY_NUMBER: Final = re.compile(r"(?<![#/0-9])[0-9]")


def read_spelling(text: str) -> NormalizedCron:
    """Translate an expression.

    An expression in the stored form stays as it is. Raises InvalidSchedule.
    """
    zone = _ZONE.match(text)
    time_zone, words = (zone[1], text[zone.end() :].split()) if zone else (None, text.split())
    if not words or not words[0].startswith("@"):
        return NormalizedCron(" ".join(_translated(words)), None, time_zone)
    if words[0].lower() == "@every":
        return NormalizedCron(None, " ".join(words[1:]), time_zone)
    nickname = " ".join(words).lower()
    nickname = _OTHER_NICKNAMES.get(nickname, nickname)
    if nickname not in NICKNAMES:
        known = ", ".join([*NICKNAMES, *_OTHER_NICKNAMES])
        raise InvalidSchedule(f"unknown cron expression {nickname!r}: write {known} or @every 5m")
    return NormalizedCron(nickname, None, time_zone)


def step_objection(expression: str) -> str | None:
    """An error text if a step such as `*/90` exceeds the range of its cron field; otherwise
    None.
    """
    for text, field in zip(reversed(expression.split()), reversed(_FIELDS), strict=False):
        for step in map(int, _STEP.findall(text)):
            if step > len(field.values):
                return (
                    f"the step in {text!r} is longer than the {len(field.values)} {field.unit} "
                    "after which cron counts anew: use every instead of cron, such as every '90m'"
                )
    return None


def _translated(words: list[str]) -> list[str]:
    is_quartz = len(words) == 7 or (len(words) == 6 and "?" in words)
    if len(words) == 7:
        *words, year = words
        if year != "*":
            raise InvalidSchedule("a cron expression has no year: set start and end instead")
    if len(words) not in (5, 6):
        return words
    if len(words) == 6 and "?" in (words[2], words[4]):
        raise InvalidSchedule(
            "of six cron fields the first is the second, but this expression seems to end with "
            "the year, as at AWS: leave out the year, and write days of the week as names"
        )
    if is_quartz and _WEEKDAY_NUMBER.search(words[-1]):
        raise InvalidSchedule(
            f"the day of the week {words[-1]!r} is ambiguous, because 1 is Sunday for Quartz and "
            "Monday for others: write names, such as MON-FRI, FRI#3 or FRIL"
        )
    return list(map(_field_text, words, _FIELDS[-len(words) :]))


def _field_text(text: str, field: _Field) -> str:
    if text == "?":
        if field not in (_DAY, _WEEKDAY):
            raise InvalidSchedule(f"in cron, ? only stands for any day: write * for {field.unit}")
        return "*"
    terms = _LONG_NAME.sub(lambda name: name[0][:3], text).split(",")
    translated = [each for term in terms for each in _terms(term, field)]
    return ",".join(terms if translated == terms else dict.fromkeys(translated))


def _terms(term: str, field: _Field) -> list[str]:
    """Translate one comma-separated item of a cron field to the stored form.

    A range that wraps around is spelled out. A month's last weekday is written by its number.
    """
    if field is _WEEKDAY and term[-1:] in "Ll" and term[:-1].upper() in field.names:
        return [f"{field.value_of(term[:-1])}L"]
    if (found := _RANGE.fullmatch(term)) is None:
        return [term]
    first, last, step = field.value_of(found[1]), field.value_of(found[2]), int(found[3] or 1)
    if first is None or last is None or first <= last or step > len(field.values):
        return [term]
    if field is _DAY and step > 1:
        raise InvalidSchedule(f"{term!r} is ambiguous, as months differ in length: list the days")
    return [field.text_of(value) for value in range(first, last + len(field.values) + 1, step)]
