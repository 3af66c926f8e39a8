"""The rules of the model. They know only what the team has done, and what its tasks have seen.

early retry          no job runs before its `retry_after`, unless an operator resumes it
needless wait        a job that is due, fits the code, and is within its limits, runs
runs twice           no job runs beside itself, after its cancellation, or while it is paused
concurrency, rate    the limits of the version that the team means hold, also during a restart
own limits           the workers of a new version keep its limits from their first job on
schedules            they become those of that version, and a paused one stays paused
slow cancel          a cancelled job ends at once, or with the lease of its crashed worker
worker cannot start
never ends, fails    with code that fits, each job succeeds
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from math import inf

from restate_node.types.workers.link import LEASE_S
from tests.tasks.model.application import Release, Sent, Spec

RETRY_S = 40
ON_ITS_WAY_S = 0.2
GRACE_S = 1.0
"""After a change of the version, the limits of the former one may hold for so long."""
FALLBACK_S = 3.5
"""The same, if no worker starts: the others must first notice the change."""
CALM_S = 24
"""After so long without a change, nothing of former versions delays a job."""


class Rules:
    """Notes each rule that is broken, with the story so far."""

    def __init__(self, now_s: Callable[[], float]) -> None:
        self._now_s = now_s
        self.story: list[str] = []
        self.broken: dict[str, str] = {}
        self.releases: list[Release] = []
        self.jobs: list[Sent] = []
        self.meant = 0
        """The version that the team wants to be current."""
        self.newest: int | None = None
        """The last release, unless the team has gone back since."""
        self.allowed_until_s: dict[int, float] = {}
        """Other versions whose limits are allowed, since the team changes from or to them."""
        self.paused_schedules: set[str] = set()
        self.changed_s = 0.0
        self._crashed_s = -inf
        self._started_s: dict[str, float] = {}
        self._rated_s: dict[str, float] = {}
        self._own_s: dict[str, float] = {}
        """The last start of each task on the newest version."""

    def say(self, text: str) -> None:
        self.story.append(f"{self._now_s():6.1f} {text}")

    def check(self, holds: object, rule: str, detail: object) -> None:
        if not holds and rule not in self.broken:
            self.broken[rule] = str(detail)
            self.say(f"BROKEN {rule}: {detail}")

    # ------------------------------------------------------------ what the team does

    def note_change(self) -> None:
        self.changed_s = self._now_s()

    def begin_change(self, version: int, *, is_release: bool) -> None:
        """The version may now become current, and removes the schedules that it lacks."""
        self.allowed_until_s[version] = inf
        self.newest = version if is_release else None
        self._own_s.clear()
        self.paused_schedules &= {name for name, one in self.releases[version].items() if one.cron}

    def end_change(self, version: int, grace_s: float) -> None:
        self.allowed_until_s[self.meant] = self._now_s() + grace_s
        self.allowed_until_s[version] = 0
        self.meant = version
        self.note_change()

    def note_crash(self, version: int | None = None) -> None:
        """Of a node, or of the worker of this version. A failure on its way may get lost."""
        now_s = self._crashed_s = self.changed_s = self._now_s()
        for job in self.jobs:
            if job.failed_s is not None and job.failed_s > now_s - ON_ITS_WAY_S:
                job.failed_s, job.ready_s = None, job.failed_s + RETRY_S
            if version is not None and job.version == version:
                job.version, job.ready_s, job.leased_until_s = None, now_s, now_s + LEASE_S

    # ------------------------------------------------------------ what the tasks see

    def note_failure(self, job: Sent) -> None:
        """Right after a crash, the worker still sends the failure to the dead node."""
        if (now_s := self._now_s()) < self._crashed_s + ON_ITS_WAY_S:
            job.ready_s = now_s + RETRY_S
        else:
            job.failed_s = now_s

    def check_start(self, number: int, version: int) -> None:
        job, now_s = self.jobs[number], self._now_s()
        self.say(f"  job {number} of {job.task} starts on v{version}")
        self.check(now_s >= (job.failed_s or -inf) + RETRY_S - 0.1, "early retry", number)
        is_cancelled = now_s > (job.cancelled_s or inf) + 0.2
        self.check(
            not (job.version is not None or is_cancelled or job.is_paused), "runs twice", job
        )
        is_repeated = job.has_started and job.failed_s is None
        job.version, job.failed_s, job.has_started = version, None, True
        if job.spec.has_limits:
            self._check_limits(job.task, is_repeated)
            if version == self.newest:
                self._check_own_limits(job.task, is_repeated)

    def _check_limits(self, task: str, is_repeated: bool) -> None:
        """A job that a stop has interrupted runs again in its slot, which a rate does not count."""
        now_s = self._started_s[task] = self._now_s()
        others = (one for one, until_s in self.allowed_until_s.items() if until_s > now_s)
        specs = [self.releases[one].get(task, Spec()) for one in (self.meant, *others)]
        limited = (one for one in self.jobs if one.task == task and one.spec.has_limits)
        count = sum(one.version is not None for one in limited)
        limit = max(spec.concurrency or inf for spec in specs)
        self.check(count <= limit, "concurrency", f"{count} of {task}, above {limit}")
        if is_repeated:
            return
        gap_s = min(spec.gap_s or 0 for spec in specs)
        if self._rated_s.get(task, -inf) > self._crashed_s:  # A new leader has no window.
            self.check(now_s - self._rated_s[task] >= gap_s * 0.9, "rate", task)
        self._rated_s[task] = now_s if gap_s else -inf

    def _check_own_limits(self, task: str, is_repeated: bool) -> None:
        """The workers of a new version keep its limits from their first job on, with no grace."""
        spec, now_s = self.releases[self.newest].get(task, Spec()), self._now_s()
        limited = (one for one in self.jobs if one.task == task and one.spec.has_limits)
        count = sum(one.version == self.newest for one in limited)
        self.check(count <= (spec.concurrency or inf), "own limits", f"{count} of {task}")
        if not is_repeated:
            last_s, self._own_s[task] = self._own_s.get(task, -inf), now_s
            is_early = last_s > self._crashed_s and now_s - last_s < (spec.gap_s or 0) * 0.9
            self.check(not is_early, "own limits", f"the rate of {task}")

    # ------------------------------------------------------------ after a calm

    def check_schedules(self, listed: list[dict]) -> None:
        found = {one["target"]: (one["cron"], one["status"] == "paused") for one in listed}
        wanted = {
            f"Jobs/{name}": (spec.cron, name in self.paused_schedules)
            for name, spec in self.releases[self.meant].items()
            if spec.cron
        }
        crons = [{name: cron for name, (cron, _) in one.items()} for one in (found, wanted)]
        self.check(crons[0] == crons[1], "schedules", f"{crons[0]}, not {crons[1]}")
        for name, (_, is_paused) in wanted.items():
            self.check(not is_paused or found.get(name, (0, True))[1], "pause undone", name)

    def check_waits(self, served: Collection[int]) -> None:
        """A job that has begun stays with its version while that is among those with a worker."""
        release, now_s = self.releases[self.meant], self._now_s()
        for number, job in enumerate(self.jobs):
            if job.has_started and not all(job.fits(self.releases[one]) for one in served):
                continue
            due_s = max(job.ready_s, (job.failed_s or -inf) + RETRY_S)
            if job.is_waiting and job.fits(release) and now_s > due_s + CALM_S - 2:
                self.check(self._is_limited(job), "needless wait", number)

    def _is_limited(self, job: Sent) -> bool:
        """Whether its limits explain a wait. A job that is declined uses up a start, too."""
        release = self.releases[self.meant]
        spec, same = release[job.task], [one for one in self.jobs if one.task == job.task]
        running = sum(one.version is not None for one in same)
        since_s = self._now_s() - self._started_s.get(job.task, -inf)
        is_rated = spec.gap_s and (
            since_s < 2 * spec.gap_s + 1
            or not all(one.fits(release) for one in same if one.is_open)
        )
        is_full = spec.concurrency and (running >= spec.concurrency or since_s < 2)
        return job.spec.has_limits and bool(is_rated or is_full)
