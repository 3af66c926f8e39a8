"""Schedules as JSON: the bodies and answers of the admin API, which `restatectl` and
`restate_node.testing` use, too.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from datetime import datetime
from typing import Annotated, Any, Final, Literal, TypeAlias, TypeVar

import msgspec

from restate_node.types.execution.schedules import CatchUp, Overlap

Time: TypeAlias = Annotated[datetime, msgspec.Meta(tz=True)]
_DECIDES_ZONE: Final = re.compile("TZ=|@every", re.IGNORECASE)


class _Definition(msgspec.Struct, frozen=True, kw_only=True):
    name: str
    target: str
    """`Service/handler` or `Service/key/handler`."""
    body: Any = msgspec.UNSET
    """Any JSON. Its numbers, escapes and order of keys stay as they are written."""
    scope: str | None = None
    limit_key: str | None = None
    cron: str | None = None
    every: str | None = None
    time_zone: str | msgspec.UnsetType = msgspec.UNSET
    """UTC, unless `cron` names a zone."""
    start: Time | None = None
    end: Time | None = None
    jitter: str = "0s"
    overlap: Overlap | None = None
    catch_up: CatchUp = "last"


_Schedule = TypeVar("_Schedule", bound=_Definition)


class NewSchedule(_Definition, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A schedule to create. It needs either `cron` or `every`."""


class ScheduleRun(msgspec.Struct, frozen=True):
    """One run of a schedule."""

    moment: Time
    invocation_id: str


class ScheduleView(_Definition, frozen=True, kw_only=True):
    """A schedule and its progress."""

    time_zone: str = "UTC"
    status: Literal["active", "paused", "ended"]
    problem: str | None
    next_run_at: Time | None
    last_run: ScheduleRun | None
    running: bool
    queued: int
    started: int
    skipped: int


class SchedulePage(msgspec.Struct, frozen=True):
    """Schedules in the order of their names. Pass `next` as `?from=` to get the following ones."""

    schedules: list[ScheduleView]
    next: str | None


def fields_in(document: bytes | msgspec.Raw) -> dict[str, object]:
    """Decode the JSON of a schedule. Its body stays `Raw`, because a float would round a number.

    Raises the exceptions of msgspec.
    """
    fields = msgspec.json.decode(document, type=dict[str, Any])
    if "body" in fields:
        fields["body"] = msgspec.json.decode(document, type=dict[str, msgspec.Raw])["body"]
    return fields


def with_plain_body(schedule: _Schedule) -> _Schedule:
    """The same schedule, with a `Raw` body decoded."""
    if not isinstance(schedule.body, msgspec.Raw):
        return schedule
    return msgspec.structs.replace(schedule, body=msgspec.json.decode(schedule.body))


def definition_in(document: Mapping[str, object]) -> dict[str, object]:
    """The JSON of a schedule without the fields that only answers have."""
    progress = set(ScheduleView.__struct_fields__).difference(NewSchedule.__struct_fields__)
    return {field: value for field, value in document.items() if field not in progress}


def has_definition(view: ScheduleView, definition: NewSchedule) -> bool:
    """Whether a schedule still has the definition that an earlier view of it had."""
    view, definition = with_plain_body(view), with_plain_body(definition)
    fields = NewSchedule.__struct_fields__
    return all(getattr(view, field) == getattr(definition, field) for field in fields)


def revised(view: ScheduleView, changes: Mapping[str, object]) -> dict[str, object]:
    """The definition of a schedule as JSON, with some fields changed. UNSET removes a field.

    A new rule replaces the old one, whether that is `cron` or `every`.
    """
    fields = definition_in(fields_in(msgspec.json.encode(view)))
    given = {field: value for field, value in changes.items() if value is not msgspec.UNSET}
    replaced = set(changes)
    if "cron" in given or "every" in given:
        replaced |= {"cron", "every"}
    if "every" in given or _DECIDES_ZONE.search(str(given.get("cron"))):
        replaced.add("time_zone")
    return {field: value for field, value in fields.items() if field not in replaced} | given
