"""A job as a value: what a caller sends, and what a worker runs."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Literal, NamedTuple, TypeAlias

Json: TypeAlias = "bool | int | float | str | Sequence[Json] | Mapping[str, Json] | None"
JobStatus: TypeAlias = Literal["waiting", "started", "succeeded", "failed", "cancelled"]


class TaskName(NamedTuple):
    """The handler that runs the jobs of a task."""

    service: str
    handler: str

    def __str__(self) -> str:
        return f"{self.service}/{self.handler}"


@dataclass(frozen=True, slots=True)
class Limits:
    """The limits of a task. They hold for the jobs that are sent in its scope."""

    scope: str
    concurrency: int | None
    rate: str | None
    """Such as `10/minute`."""

    def as_rule(self) -> dict[str, Json]:
        """The document for `PUT /limits/rules`."""
        count, _, per = (self.rate or "").partition("/")
        rate = {"count": int(count), "per": per} if count else None
        return {"pattern": self.scope, "limits": {"concurrency": self.concurrency, "rate": rate}}


@dataclass(frozen=True, slots=True)
class JobRequest:
    """A job that a caller enqueues. `Task.using` describes the times and the key."""

    task: TaskName
    limits: Limits | None = None
    arguments: str = "{}"
    """A JSON object."""
    key: str | None = None
    after_s: float = 0
    at_s: float | None = None
    """Seconds since 1970. It overrides `after_s`."""
    expires_s: float | None = None


@dataclass(frozen=True, slots=True)
class JobAttempt:
    """One attempt of a job, as a worker gets it."""

    id: str
    unique_id: str
    """The same in all attempts. Unlike `id`, it differs for a later job with the same key."""
    arguments: str
    expires_at_s: float | None = None
