"""Schedules as JSON: the bodies and answers of the admin API, which `restatectl` and
`restate_node.testing` use, too.
"""

from __future__ import annotations

from datetime import datetime
from typing import Annotated, Any, Literal, TypeAlias

import msgspec

from restate_node.types.execution.schedules import CatchUp, Overlap

Time: TypeAlias = Annotated[datetime, msgspec.Meta(tz=True)]


class _Definition(msgspec.Struct, frozen=True, kw_only=True):
    name: str
    target: str
    """`Service/handler` or `Service/key/handler`."""
    body: Any = msgspec.UNSET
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
