"""The application of the model: its releases, and what the model knows of its jobs."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import dataclass, replace
from random import Random
from typing import Any

from restate_node import Tasks

TASKS = ("mail", "bill")
CHOICES = {
    "concurrency": (None, 1, 3),
    "gap_s": (None, 2, 6),
    "cron": (None, "0 3 1 6 *", "0 4 1 6 *"),
    "takes_copy": (False, True),
}
"""No schedule is due during a seed."""


@dataclass(frozen=True)
class Spec:
    """A task in one release."""

    concurrency: int | None = None
    gap_s: int | None = None
    """The time between two starts that its rate asks for."""
    cron: str | None = None
    takes_copy: bool = False
    """It has a further parameter, which its callers pass."""

    @property
    def has_limits(self) -> bool:
        return bool(self.concurrency or self.gap_s)


Release = dict[str, Spec]


@dataclass
class Sent:
    """One job."""

    task: str
    spec: Spec
    """In the code of its caller. Limits apply only if that has one, too."""
    takes_s: float
    failures_left: int
    ready_s: float
    """When it has last become able to run."""
    handle: Any = None
    version: int | None = None
    """Where it runs now."""
    failed_s: float | None = None
    """Of its last failure, unless an operator has ended the wait for its retry."""
    leased_until_s: float = 0
    """Its worker has crashed. Until then, the node must assume that the job still runs."""
    has_started: bool = False
    is_paused: bool = False
    is_done: bool = False
    cancelled_s: float | None = None

    @property
    def is_open(self) -> bool:
        return not self.is_done and self.cancelled_s is None

    @property
    def is_waiting(self) -> bool:
        return self.is_open and self.version is None

    def fits(self, release: Release) -> bool:
        return self.task in release and release[self.task].takes_copy >= self.spec.takes_copy


def next_release(former: Release, rng: Random) -> Release:
    """Add or remove each task, or change one thing in it."""
    tasks: Release = {}
    for name in TASKS:
        if name not in former:
            if rng.random() < 0.7:
                tasks[name] = Spec(**{key: rng.choice(of) for key, of in CHOICES.items()})
        elif rng.random() < 0.85:
            key = rng.choice([*CHOICES, "concurrency", "gap_s"])
            others = [one for one in CHOICES[key] if one != getattr(former[name], key)]
            tasks[name] = replace(former[name], **{key: rng.choice(others)})
    return tasks


def code_of(release: Release, work: Callable[[int], Awaitable[None]]) -> tuple[Tasks, dict]:
    """The application, and its tasks by their names. `work` gets the number of a job."""

    async def plain(number: int = -1) -> None:
        await work(number)

    async def with_copy(number: int = -1, copy: str = "") -> None:
        await work(number)

    jobs = Tasks("Jobs")
    jobs.task(name="other")(plain)
    return jobs, {
        name: jobs.task(
            name=name,
            retries=50,
            concurrency=spec.concurrency,
            rate=spec.gap_s and f"{60 // spec.gap_s}/minute",
            cron=spec.cron,
        )(with_copy if spec.takes_copy else plain)
        for name, spec in release.items()
    }
