"""The options of a task, checked at its definition."""

from __future__ import annotations

import inspect
import math
import re
from dataclasses import dataclass
from datetime import tzinfo
from typing import Final

import restate

from restate_node.tasks.records import Limits, TaskName
from restate_node.types.execution.jobs import scope_of

_RATE: Final = re.compile(r"([1-9][0-9]*)/(second|minute|hour|day)")


@dataclass(frozen=True, slots=True)
class TaskOptions:
    """See `Tasks.task`. A wrong option raises ValueError."""

    retries: int = 0
    time_limit_s: float | None = None
    concurrency: int | None = None
    rate: str | None = None
    cron: str | None = None
    time_zone: str | tzinfo | None = None
    rerun_after_crash: bool = True
    reuse_process: bool = False

    def __post_init__(self) -> None:
        _check_count("retries", self.retries, least=0)
        _check_count("concurrency", self.concurrency, least=1)
        if self.time_limit_s is not None:
            checked_seconds("time_limit_s", self.time_limit_s)
        elif self.reuse_process:
            raise ValueError("reuse_process= is for a task with a process: add time_limit_s=")
        if self.rate is not None and not _RATE.fullmatch(str(self.rate)):
            raise ValueError(f"rate={self.rate!r} is wrong: write 10/second, or minute, hour, day")
        if self.retries and not self.rerun_after_crash:
            raise ValueError("rerun_after_crash=False allows one attempt: leave out retries=")

    def limits_of(self, task: TaskName) -> Limits | None:
        """The limits of a task; None if it has none. Raises ValueError if the SDK has no scopes."""
        if self.concurrency is None and self.rate is None:
            return None
        if "scope" not in inspect.signature(restate.RestateClient.generic_send).parameters:
            raise ValueError(
                "concurrency= and rate= need scopes: pip install --upgrade restate-sdk"
            )
        return Limits(scope_of(*task), self.concurrency, self.rate)


def checked_seconds(name: str, given: float, above: float = 0) -> float:
    """Return the value of the option. Raises ValueError unless it is a finite number."""
    if type(given) not in (int, float) or not above < given < math.inf:
        raise ValueError(f"{name}={given!r} is not a time: give seconds")
    return given


def _check_count(name: str, given: int | None, least: int) -> None:
    if given is not None and (type(given) is not int or given < least):
        raise ValueError(f"{name}={given!r} is wrong: give a whole number from {least} on")
