"""The options of a task, checked at its definition."""

from __future__ import annotations

import math
import re
from dataclasses import dataclass
from datetime import tzinfo
from typing import Any, Final

from restate_node.tasks.records import Json, TaskName
from restate_node.types.execution.jobs import scope_of

LIMIT_MAX: Final = (1 << 32) - 1
RETRY_DELAY_S_MIN: Final = 0.001
"""The SDK counts whole milliseconds."""
RETRY_DELAY_S_MAX: Final = 365 * 86400
_RATE: Final = re.compile(r"([1-9][0-9]*)/(second|minute|hour|day)")


@dataclass(frozen=True, slots=True)
class TaskOptions:
    """The options of `Tasks.task`. A wrong option raises ValueError."""

    retries: int = 0
    time_limit_s: float | None = None
    concurrency: int | None = None
    rate: str | None = None
    cron: str | None = None
    time_zone: str | tzinfo | None = None
    rerun_after_crash: bool = True
    reuse_process: bool = False
    retry_delay_s: float | None = None

    def __post_init__(self) -> None:
        _check_count("retries", self.retries, least=0)
        _check_count("concurrency", self.concurrency, least=1)
        if self.time_limit_s is not None:
            checked_seconds("time_limit_s", self.time_limit_s)
        elif self.reuse_process:
            raise ValueError("reuse_process= is for a task with a process: add time_limit_s=")
        if self.rate is not None and not _RATE.fullmatch(str(self.rate)):
            raise ValueError(f"rate={self.rate!r} is wrong: write 10/second, or minute, hour, day")
        if max(self.concurrency or 0, int(str(self.rate or 0).partition("/")[0])) > LIMIT_MAX:
            raise ValueError(f"concurrency= and rate= allow up to {LIMIT_MAX}: leave the limit out")
        if self.retries and not self.rerun_after_crash:
            raise ValueError("rerun_after_crash=False allows one attempt: leave out retries=")
        if self.retry_delay_s is not None:
            _check_retry_delay(self.retry_delay_s)
            if not self.retries:
                raise ValueError("retry_delay_s= is for a task with retries: add retries=")

    @property
    def declaration(self) -> dict[str, Any]:
        """The task's limits and schedule, as stored under `DECLARATION_KEY`.

        The zones of `zoneinfo` and `pytz` print as their names.
        """
        count, _, per = (self.rate or "").partition("/")
        rate = {"count": int(count), "per": per, "burst": 1} if count else None
        limits = _given(concurrency=self.concurrency, rate=rate) or None
        if self.cron is None:
            return _given(limits=limits)
        zone = None if self.time_zone is None else str(self.time_zone)
        return _given(limits=limits, cron=str(self.cron), time_zone=zone)

    def scope_of(self, task: TaskName) -> str | None:
        """The scope whose rule has the limits of a task; None if it has none."""
        return None if self.concurrency is None and self.rate is None else scope_of(*task)


def checked_seconds(name: str, given: float, above: float = 0) -> float:
    """Return the value of the option. Raises ValueError unless it is a finite number."""
    if type(given) not in (int, float) or not above < given < math.inf:
        raise ValueError(f"{name}={given!r} is not a time: give seconds")
    return given


def _given(**fields: Json) -> dict[str, Json]:
    return {name: value for name, value in fields.items() if value is not None}


def _check_retry_delay(given: float) -> None:
    if not RETRY_DELAY_S_MIN <= checked_seconds("retry_delay_s", given) <= RETRY_DELAY_S_MAX:
        raise ValueError(
            f"retry_delay_s={given!r} is out of range: give seconds from {RETRY_DELAY_S_MIN} to "
            f"{RETRY_DELAY_S_MAX}, which is a year"
        )


def _check_count(name: str, given: int | None, least: int) -> None:
    if given is not None and (type(given) is not int or given < least):
        raise ValueError(f"{name}={given!r} is wrong: give a whole number from {least} on")
