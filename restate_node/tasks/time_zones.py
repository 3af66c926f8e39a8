"""Carries the names of the time zones of a job's datetimes.

The JSON of a datetime has only its offset, with which a week later may be wrong by an hour. The
names travel in a header, so the JSON stays ISO 8601, which handlers and HTTP clients send and read.
The header maps the place of each datetime to its zone.
"""

from __future__ import annotations

import dataclasses
import re
import sys
from collections import deque
from collections.abc import Callable, Iterable, Mapping
from datetime import UTC, datetime, time
from functools import partial
from itertools import chain
from typing import Any, Final, cast
from zoneinfo import ZoneInfo

from restate_node.tasks.details import ATOMS, decoded_header, encode_header, is_model

_TIME: Final = re.compile(r'"[0-9]{2}:[0-9]{2}')
_OFFSET: Final = re.compile(r':[0-9]{2}(?:\.[0-9]+)?(?:Z|[+-][0-9:]+)"')


def may_have_zones(text: str) -> bool:
    """Whether the JSON may have a value with a zone. That is much quicker than a search."""
    return bool(_OFFSET.search(text) or _TIME.search(text))


def encode_zones(values: Mapping[str, object], task: str, bytes_max: int) -> str | None:
    """The header for these values. None if no datetime has a named zone.

    Raises TypeError for a zone that would not arrive, and ValueError if the header is too large.
    """
    zones: dict[str, list[str | None]] = {}

    def note(path: str, moment: datetime) -> datetime:
        zones.setdefault(path, []).append(_name_of(moment, task))
        return moment

    for name, value in values.items():
        _Walk(note, check=partial(_check, task)).changed(value, name)
    if not (named := {path: names for path, names in zones.items() if any(names)}):
        return None
    refusal = f"{task}(): too many datetimes have different time zones: pass fewer"
    return encode_header(named, bytes_max, refusal)


def with_zones(
    values: dict[str, object], header: str | None, on_record: Callable[[Any], None] | None = None
) -> dict[str, object]:
    """The decoded values with the sender's zones. Raises TypeError.

    `on_record` gets each dataclass within which a datetime has got its zone, inner ones first.
    """
    if header is None:
        return values
    with decoded_header(header, "time zones") as named:
        zones = {path: iter(names) for path, names in named.items()}

        def restore(path: str, moment: datetime) -> datetime:
            name = next(zones[path], None) if path in zones else None
            return moment if name is None else _in_zone(moment, _zone(name))

        walk = _Walk(restore, on_record=on_record)
        return {name: walk.changed(value, name) for name, value in values.items()}


def is_restored(decoded: object, sent: object) -> bool:
    """Whether the values are equal once the decoded one has its zones.

    In a repeated or skipped hour, a datetime equals none of another zone (PEP 495).
    """
    if decoded == sent:
        return True
    header = encode_zones({"": sent}, "delay", sys.maxsize)
    return with_zones({"": decoded}, header)[""] == sent


def _zone(name: str) -> ZoneInfo:
    try:
        return ZoneInfo(name)
    except KeyError as error:
        raise TypeError(f"{error.args[0]}: pip install tzdata") from None


def _check(task: str, value: Any) -> None:
    """Raise TypeError for a value whose zones the header cannot restore."""
    if isinstance(value, time) and value.tzinfo is not None and value.utcoffset() is None:
        raise TypeError(f"{task}(): the time {value} would lose its zone: pass the zone's name")
    if _is_one_of(cast(object, value).__class__, Mapping, set, frozenset):
        # In a repeated or skipped hour, one instant can be two keys (PEP 495).
        members = cast("Iterable[object]", value)
        instants = [_place(one) for one in members if isinstance(one, datetime)]
        if len(set(instants)) < len(instants):
            raise TypeError(f"{task}(): two datetimes would arrive as one key: use a list")


def _name_of(moment: datetime, task: str) -> str | None:
    """The name of a zone of `zoneinfo` or `pytz`. None for a fixed offset."""
    zone = moment.tzinfo
    if isinstance(zone, ZoneInfo) and zone.key:
        return zone.key
    if zone is None or zone.utcoffset(None) is not None:
        return None
    if (name := getattr(zone, "zone", None)) is None:
        raise TypeError(f"{task}(): the time zone of {moment} has no name: use zoneinfo.ZoneInfo")
    return name


def _in_zone(moment: datetime, zone: ZoneInfo) -> datetime:
    """The same instant in the zone. It keeps a wall time that daylight saving skips."""
    for fold in (0, 1):
        if (local := moment.replace(tzinfo=zone, fold=fold)).utcoffset() == moment.utcoffset():
            return local
    return moment.astimezone(zone)


class _Walk:
    """Visits the datetimes within a value, in the same order at its sender and its receiver.

    A path has the names of fields and the keys of dictionaries, so a field that only one release
    has moves no other datetime.
    """

    def __init__(
        self,
        change: Callable[[str, datetime], datetime],
        *,
        check: Callable[[Any], None] | None = None,
        on_record: Callable[[Any], None] | None = None,
    ) -> None:
        self._change = change
        self._check = check
        self._on_record = on_record
        self._change_count = 0
        self._ancestors: set[int] = set()
        """A derived field may refer to its record's parent."""

    def changed(self, value: Any, path: str) -> Any:
        """The value with its datetimes replaced. Dictionaries and records change in place."""
        if isinstance(value, datetime):
            moment = self._change(path, value) if value.tzinfo else value
            self._change_count += moment is not value
            return moment
        if type(value) in ATOMS or id(value) in self._ancestors:
            return value
        if self._check:
            self._check(value)
        self._ancestors.add(id(value))
        count_before = self._change_count
        changed = self._with_parts_changed(value, path)
        if self._on_record and self._change_count > count_before and _is_record(value):
            self._on_record(value)
        self._ancestors.remove(id(value))
        return changed

    def _with_parts_changed(self, value: Any, path: str) -> Any:
        kind: Any = cast(object, value).__class__
        if _is_one_of(kind, Mapping):
            entries = [self._entry(key, item, path) for key, item in value.items()]
            if not _are_same(chain(*entries), chain(*value.items())):
                value.clear()
                value.update(entries)
        elif _is_one_of(kind, list, tuple, deque, set, frozenset):
            is_set = _is_one_of(kind, set, frozenset)
            items = [self.changed(one, path + (_place(one) if is_set else "")) for one in value]
            return value if _are_same(items, value) else getattr(kind, "_make", kind)(items)
        for name, field in _fields(value):
            if (changed := self.changed(field, f"{path}.{name}")) is not field:
                object.__setattr__(value, name, changed)
        return value

    def _entry(self, key: object, item: object, path: str) -> tuple[object, object]:
        path += _place(key)
        return self.changed(key, f"{path}:"), self.changed(item, path)


def _place(key: object) -> str:
    """The part of a path for a key or a member of a set, whose order may change on its way."""
    if isinstance(key, datetime):
        return f"/{key.astimezone(UTC) if key.tzinfo else key}"
    key = getattr(key, "value", key)  # The value of an enum may arrive in its place.
    return f"/{key}" if isinstance(key, str | int) else "/"


def _are_same(new: Iterable[object], old: Iterable[object]) -> bool:
    return all(one is other for one, other in zip(new, old, strict=True))


def _is_one_of(kind: type, *bases: type) -> bool:
    return issubclass(kind, bases)


def _is_record(value: object) -> bool:
    return dataclasses.is_dataclass(value)


def _fields(value: object) -> list[tuple[str, object]]:
    """The fields of a dataclass or of a Pydantic model."""
    if dataclasses.is_dataclass(value):
        return [(one.name, getattr(value, one.name, None)) for one in dataclasses.fields(value)]
    return list(vars(value).items()) if is_model(type(value)) else []
