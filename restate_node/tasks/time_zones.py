"""Carries the names of the time zones of a job's datetimes.

The JSON of a datetime has only its offset, with which a week later may be wrong by an hour. The
names travel in a header, so the JSON stays ISO 8601, which handlers and HTTP clients send and read.
The header maps the place of each datetime to its zone.
"""

from __future__ import annotations

import dataclasses
import json
import re
import zlib
from base64 import b64decode, b64encode
from collections import deque
from collections.abc import Callable, Iterable, Mapping
from datetime import UTC, datetime
from itertools import chain
from typing import Any, Final, cast
from zoneinfo import ZoneInfo

from restate_node.tasks.unset_fields import TEXT_BYTES_MAX

_OFFSET: Final = re.compile(r':[0-9]{2}(?:\.[0-9]+)?(?:Z|[+-][0-9:]+)"')
_ATOMS: Final = frozenset[type]((str, int, float, bool, type(None)))


def may_have_zones(text: str) -> bool:
    """Whether the JSON may have a datetime with a zone. That is much quicker than a search."""
    return _OFFSET.search(text) is not None


def encode_zones(values: Mapping[str, object], task: str, bytes_max: int) -> str | None:
    """The header for these values. None if no datetime has a named zone.

    Raises TypeError for a zone without a name, and ValueError if the header is too large.
    """
    zones: dict[str, list[str | None]] = {}

    def note(path: str, moment: datetime) -> datetime:
        zones.setdefault(path, []).append(_name_of(moment, task))
        return moment

    for name, value in values.items():
        _Walk(note).changed(value, name)
    if not (named := {path: names for path, names in zones.items() if any(names)}):
        return None
    if len(header := b64encode(zlib.compress(json.dumps(named).encode()))) > bytes_max:
        raise ValueError(f"{task}(): too many datetimes have different time zones: pass fewer")
    return header.decode()


def with_zones(values: dict[str, object], header: str | None) -> dict[str, object]:
    """The decoded values with the sender's zones. Raises TypeError."""
    if header is None:
        return values
    try:
        named = json.loads(zlib.decompressobj().decompress(b64decode(header), TEXT_BYTES_MAX))
        zones = {path: iter(names) for path, names in named.items()}

        def restore(path: str, moment: datetime) -> datetime:
            name = next(zones[path], None) if path in zones else None
            return moment if name is None else _in_zone(moment, ZoneInfo(name))

        return {name: _Walk(restore).changed(value, name) for name, value in values.items()}
    except KeyError as error:
        raise TypeError(f"{error.args[0]}: pip install tzdata") from None
    except (ValueError, AttributeError, OSError, zlib.error):
        raise TypeError("the header with the time zones of the job cannot be read") from None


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
    local = moment.replace(tzinfo=zone)
    return local if local.utcoffset() == moment.utcoffset() else moment.astimezone(zone)


class _Walk:
    """Visits the datetimes within a value, in the same order at its sender and its receiver.

    A path has the names of fields and the keys of dictionaries, so a field that only one release
    has moves no other datetime.
    """

    def __init__(self, change: Callable[[str, datetime], datetime]) -> None:
        self._change = change
        self._ancestors: set[int] = set()
        """A derived field may refer to its record's parent."""

    def changed(self, value: Any, path: str) -> Any:
        """The value with its datetimes replaced. Dictionaries and records change in place."""
        if isinstance(value, datetime):
            return self._change(path, value) if value.tzinfo else value
        if type(value) in _ATOMS or id(value) in self._ancestors:
            return value
        self._ancestors.add(id(value))
        changed = self._with_parts_changed(value, path)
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


def _fields(value: object) -> list[tuple[str, object]]:
    """The fields of a dataclass or of a Pydantic model."""
    if dataclasses.is_dataclass(value):
        return [(one.name, getattr(value, one.name, None)) for one in dataclasses.fields(value)]
    return list(vars(value).items()) if hasattr(type(value), "model_fields_set") else []
