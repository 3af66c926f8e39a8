"""The events of the model: what a team does to its workers, its site and its nodes."""

from __future__ import annotations

import asyncio
from dataclasses import replace
from datetime import timedelta
from functools import partial
from random import Random
from typing import Literal

from restate.exceptions import RetryableError

from restate_node.client.api.open_nodes import offered
from restate_node.embedding import ConfigurationError
from restate_node.node.reloading.live_settings import Settings
from restate_node.protocol.versions.application import VERSION_KEY
from restate_node.types.options.auth import AuthOptions
from restate_node.types.options.workers import WorkersOptions
from tests.access.guarded_node import entry, token
from tests.tasks.model.application import TASKS, Release, Sent, Spec, code_of, next_release
from tests.tasks.model.rules import CALM_S, FALLBACK_S, GRACE_S, RETRY_S, Rules
from tests.waiting import until
from tests.workers.worker_world import NAMES, WorkerProcess, WorkerWorld

Form = Literal["node", "directory", "cluster"]
EVENTS: dict[Form, int] = {"node": 12, "directory": 12, "cluster": 6}
RESTART_S_MAX = 7
"""Longer than a directory waits for its version, and shorter than a fallback takes to settle."""
TOKENS = (
    entry("worker", "serve", "invoke", "operate"),
    entry("operator", "invoke", "operate"),
    entry("site", "invoke"),
)


class Team:
    """Has at most one worker of each version. It runs in the operator's process."""

    def __init__(self, world: WorkerWorld, form: Form, rng: Random) -> None:
        self._world = world
        self._form = form
        self._rng = rng
        self.rules = Rules(world.loop.time)
        self._workers: dict[int, WorkerProcess] = {}
        self._site_version = 0

    async def live(self) -> None:
        """Make random events, and then let all jobs end."""
        world, rng = self._world, self._rng
        await world.cluster(3 if self._form == "cluster" else 1)
        for name in world.nodes:
            self._require_tokens(name)
        role = rng.choice(("site", "operator"))
        self.rules.say(f"on a {self._form}, the site has the token of the {role}")
        self._site = await world.connect(None, token=token(role), settle_s=0)
        operator = await world.connect(None, token=token("operator"), settle_s=0)
        self._node = operator.node
        with offered(operator.link, operator.node, "world"):
            await asyncio.wait_for(operator.run(self._make_events()), 3000)

    async def _make_events(self) -> None:
        rng = self._rng
        events = [self.enqueue, self.deploy, self.cancel, self.restart_worker] * 3
        events += [self.roll_back, self.canary, self.restart_node, self.rest] * 2
        events += [self.pause_schedule, self.pause_job, self.resume_job] * 2
        events += [self.restart_node] * 6 * (self._form == "cluster")
        await self.deploy()
        for event in rng.choices(events, k=EVENTS[self._form]):
            self.rules.say(event.__name__)
            await event()
            await asyncio.sleep(rng.uniform(0, 2))
        await self.rest()
        await self._finish()

    # ------------------------------------------------------------ events

    async def enqueue(self) -> None:
        jobs, rng = self.rules.jobs, self._rng
        release = self.rules.releases[self._site_version]
        for name, task in self._code(self._site_version)[1].items():
            for _ in range(rng.choice((1, 4))):
                takes_s, failures = rng.choice((1, 1, 4)), int(rng.random() < 0.4)
                jobs.append(job := Sent(name, release[name], takes_s, failures, self._now_s))
                arguments = len(jobs) - 1, *["a"] * job.spec.takes_copy
                job.handle = await self._site.run(self._as_site(task, arguments))
            self.rules.say(f"  {name} has the jobs up to {len(jobs) - 1}")

    async def deploy(self) -> None:
        """The site and the workers come in any order, with traffic in between. Old workers may
        stay.
        """
        new, old = self._add_release(), list(self._workers)
        for part in self._rng.sample(("site", "start", "stop", "traffic"), 4):
            if part == "site":
                self._start_site(new)
            elif part == "start":
                await self._release(new)
            elif part == "traffic":
                await self.enqueue()
            elif self._rng.random() < 0.6:
                await self._stop(*old)
            await asyncio.sleep(0.5)

    async def canary(self) -> None:
        """A new version runs beside the others, and is withdrawn."""
        former = self.rules.meant
        await self._release(self._add_release())
        await self.enqueue()
        await asyncio.sleep(self._rng.uniform(0, 4))
        await self._go_back(former)

    async def roll_back(self) -> None:
        if self.rules.meant > 0:
            await self._go_back(version := self._rng.randrange(self.rules.meant))
            self._start_site(version)

    async def restart_worker(self) -> None:
        """It stops or crashes. Meanwhile, the worker of an older version may restart, too."""
        rng, version = self._rng, self._rng.choice([self.rules.meant, *self._workers])
        if rng.random() < 0.3:
            self.rules.say(f"the worker of v{version} crashes")
            self._workers.pop(version).kill()
            self.rules.note_crash(version)
        else:
            await self._stop(version)
        if self._workers and self._form != "directory" and rng.random() < 0.3:
            await self._stop(other := rng.choice(list(self._workers)))
            await self._start(other)
        await asyncio.sleep(rng.choice((0, 3, RESTART_S_MAX)))
        await self._start(version)
        await self._until_current(self.rules.meant)

    async def restart_node(self) -> None:
        """In a cluster, the others take over meanwhile."""
        name = self._rng.choice(NAMES[: len(self._world.nodes)])
        self.rules.say(f"{name} crashes")
        self._world.kill(name)
        self.rules.note_crash()
        await asyncio.sleep(self._rng.choice((0, 3)))
        await self._world.restart(name)
        self._require_tokens(name)
        await self._until_current(self.rules.meant)
        await self._node.invocations()  # Each partition has a leader again.
        self.rules.note_crash()

    async def cancel(self) -> None:
        number, job = self._choose(lambda job: job.is_open)
        if job and await job.handle.acancel():
            self.rules.say(f"  job {number} is cancelled")
            job.cancelled_s = self._now_s
            await asyncio.sleep(2 + max(0, job.leased_until_s - self._now_s))
            status = await job.handle.astatus()
            has_ended = status in ("cancelled", None) or (job.is_done and status == "succeeded")
            self.rules.check(has_ended, "slow cancel", f"job {number} is {status}")

    async def pause_schedule(self) -> None:
        release = self.rules.releases[self.rules.meant]
        listed = {one["target"] for one in await self._schedules()}
        for name in (name for name, spec in release.items() if spec.cron):
            if f"Jobs/{name}" in listed:
                await self._node.admin("POST", f"/schedules/tasks.Jobs.{name}/pause")
                self.rules.paused_schedules.add(name)

    async def pause_job(self) -> None:
        """An operator pauses a job between its retries, through a restart of its worker."""
        number, job = self._choose(self._waits_for_retry)
        if job:
            await self._node.admin("PATCH", f"/invocations/{job.handle.id}/pause")
            self.rules.say(f"  job {number} is paused")
            job.is_paused = True
            await self.restart_worker()
            await self._resume(number, job)

    async def resume_job(self) -> None:
        number, job = self._choose(self._waits_for_retry)
        if job:
            await self._resume(number, job)

    async def rest(self) -> None:
        await asyncio.sleep(max(0, self.rules.changed_s + CALM_S - self._now_s))
        self.rules.check_schedules(await self._schedules())
        self.rules.check_waits(self._workers)

    async def _finish(self) -> None:
        """A last release can run all jobs, so each must end."""
        rules, old = self.rules, list(self._workers)
        for job in rules.jobs:
            job.failures_left = 0
        await self._release(self._add_release(dict.fromkeys(TASKS, Spec(takes_copy=True))))
        await self._stop(*old)
        end_s = self._now_s + RETRY_S + CALM_S
        for number, job in enumerate(rules.jobs):
            while (status := await job.handle.astatus()) in ("waiting", "started"):
                if self._now_s > end_s:
                    rows = [
                        one for one in await self._node.invocations() if one.id == job.handle.id
                    ]
                    return rules.check(False, "never ends", (number, rows))
                await asyncio.sleep(1)
            is_right = job.cancelled_s is not None or (status == "succeeded" and job.is_done)
            rules.check(is_right, "fails", f"job {number} is {status}")
        return None

    # ------------------------------------------------------------ their parts

    @property
    def _now_s(self) -> float:
        return self._world.loop.time()

    def _code(self, version: int) -> tuple:
        return code_of(self.rules.releases[version], partial(self._work, version))

    async def _work(self, version: int, number: int) -> None:
        job = self.rules.jobs[number]
        self.rules.check_start(number, version)
        try:
            await asyncio.sleep(job.takes_s)
        except asyncio.CancelledError:
            job.version, job.ready_s = None, self._now_s
            raise
        job.version, job.ready_s = None, self._now_s
        if job.failures_left:
            job.failures_left -= 1
            self.rules.note_failure(job)
            self.rules.say(f"  job {number} fails")
            raise RetryableError("busy", retry_after=timedelta(seconds=RETRY_S))
        job.is_done = True

    async def _as_site(self, task, arguments: tuple):
        with offered(self._site.link, self._site.node, "world"):
            return await task.adelay(*arguments)

    def _add_release(self, release: Release | None = None) -> int:
        releases = self.rules.releases
        former = releases[self.rules.meant] if releases else {}
        releases.append(release or next_release(former, self._rng))
        self.rules.say(f"v{len(releases) - 1} is {releases[-1]}")
        return len(releases) - 1

    def _start_site(self, version: int) -> None:
        self.rules.say(f"the site runs v{version}")
        self._site_version = version

    async def _release(self, version: int) -> None:
        self.rules.begin_change(version, is_release=True)
        await self._start(version)
        await self._until_current(version)
        self.rules.end_change(version, GRACE_S)

    async def _go_back(self, version: int) -> None:
        """With `workers use`, or by stopping the other workers. A directory has only the latter,
        and retires its old processes for good.
        """
        self.rules.begin_change(version, is_release=False)
        if self._form == "directory" and version in self._workers:
            await self._stop(version)
        is_chosen = self._form != "directory" and self._rng.random() < 0.5
        others = [one for one in self._workers if one != version]
        if is_chosen or self._rng.random() < 0.5:
            await self._start(version)
        if is_chosen:
            await asyncio.sleep(0.5)
            self.rules.say(f"workers use v{version}")
            chosen = {"application": "shop", "version": f"v{version}"}
            await self._node.admin("POST", "/workers/use", chosen)
        else:
            await self._stop(*others)
            await self._start(version)
        await self._until_current(version)
        self.rules.end_change(version, FALLBACK_S)

    async def _start(self, version: int) -> None:
        if version not in self._workers:
            self.rules.say(f"a worker of v{version} starts")
            try:
                self._workers[version] = await self._world.connect(
                    self._code(version)[0], version=f"v{version}", token=token("worker"), settle_s=0
                )
            except ConfigurationError as error:
                self.rules.check(False, "worker cannot start", error)
                raise
            self.rules.note_change()

    async def _stop(self, *versions: int) -> None:
        for version in versions:
            self.rules.say(f"the worker of v{version} stops")
            await self._workers.pop(version).stop()
            self.rules.note_change()

    async def _until_current(self, version: int) -> None:
        """Other tests check the choice of the current version."""

        def is_current() -> bool:
            schemas = (node.cache.schema.value for node in self._world.nodes.values())
            routes = (schema.latest_deployment("Jobs") for schema in schemas)
            return all(route and route.metadata[VERSION_KEY] == f"v{version}" for route in routes)

        await until(is_current, 60)
        self.rules.say(f"v{version} is current")

    def _choose(self, is_wanted) -> tuple[int, Sent | None]:
        found = [(number, job) for number, job in enumerate(self.rules.jobs) if is_wanted(job)]
        return self._rng.choice(found) if found else (0, None)

    def _waits_for_retry(self, job: Sent) -> bool:
        has_failed = job.is_waiting and job.failed_s is not None
        return has_failed and self._now_s - RETRY_S + 1 < job.failed_s < self._now_s - 1

    async def _resume(self, number: int, job: Sent) -> None:
        self.rules.say(f"  job {number} is resumed")
        job.is_paused, job.failed_s, job.ready_s = False, None, self._now_s
        await self._node.admin("PATCH", f"/invocations/{job.handle.id}/resume")

    async def _schedules(self) -> list[dict]:
        return (await self._node.admin("GET", "/schedules"))["schedules"]

    def _require_tokens(self, name: str) -> None:
        if self._form == "directory":
            return  # It has no tokens.
        node = self._world.nodes[name]
        guarded = {"workers": WorkersOptions(bind_port=1), "auth": AuthOptions(tokens_file="t")}
        node.live.apply(Settings(replace(node.options, **guarded), TOKENS))
