"""The keeper of releases: sends new calls to the right version, and has the others drained.

Each admin node has one, and only that of the controller acts. It stores nothing, so the next one
can begin at any point. If two act for a moment, each decides on the stored registry.

Drives `protocol.workers.attendance`.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine, Mapping, Set
from functools import partial
from typing import Any, Final, NamedTuple, TypeAlias

import structlog

from restate_node.cluster.metadata_errors import MetadataError
from restate_node.protocol.schema_registration import RefusalKind, Registered, RegistrationRefusal
from restate_node.protocol.workers.attendance import Attendance
from restate_node.protocol.workers.releases import (
    Application,
    application_named,
    applications,
    promote,
    rehome,
)
from restate_node.roles.admin.registry import RegistryRefused
from restate_node.roles.admin.releases.drain import Drain, KeeperMeans, audit
from restate_node.runtime.tasks import TaskCenter, TaskKind
from restate_node.types.execution.schema import Schema
from restate_node.wire.storage_codec import CodecError

logger = structlog.get_logger(__name__)

TICK_S: Final = 0.5
RETRY_S: Final = 5.0

_Job: TypeAlias = Callable[[], Coroutine[Any, Any, None]]


class _Change(NamedTuple):
    """New calls go to another version: those of one service, or of all that it has."""

    before: Application
    version: str
    service: str | None


class ReleaseKeeper:
    """`run` is its task. Each application has jobs of its own, so none holds up another."""

    def __init__(
        self,
        means: KeeperMeans,
        served: Callable[[], Mapping[str, Set[str]]],
        has_turn: Callable[[], bool],
        tasks: TaskCenter,
    ) -> None:
        self._means = means
        self._served = served
        self._has_turn = has_turn
        self._tasks = tasks
        self._attendance = Attendance()
        self._drains: dict[str, Drain] = {}
        self._jobs: dict[tuple[str, str], asyncio.Task[None]] = {}

    async def run(self) -> None:
        """Run until cancelled."""
        try:
            while True:
                self._tick()
                await asyncio.sleep(TICK_S)
        finally:
            self._forget()

    def _tick(self) -> None:
        if not self._has_turn():
            self._forget()
            return
        found = list(applications(self._means.registry.schema))
        versions = (version for one in found for version in one.versions.values())
        self._attendance.note(versions, self._served(), asyncio.get_running_loop().time())
        self._jobs = {key: job for key, job in self._jobs.items() if not job.done()}
        self._drains = {
            one.name: self._drains.get(one.name) or Drain(one.name, self._means, self._attendance)
            for one in found
        }
        for application in found:
            name = application.name
            if self._next_change(application) is not None:
                self._start("promotion", name, partial(self._redirect, name))
            elif self._drains[name].has_work(application):
                self._start("drain", name, self._drains[name].round)

    def _start(self, kind: str, application: str, job: _Job) -> None:
        if (kind, application) not in self._jobs:
            self._jobs[kind, application] = self._tasks.spawn(TaskKind.BACKGROUND, kind, job())

    def _forget(self) -> None:
        for job in self._jobs.values():
            job.cancel()
        self._attendance, self._drains, self._jobs = Attendance(), {}, {}

    def _next_change(self, application: Application) -> _Change | None:
        if (version := self._attendance.current(application)) != application.current:
            return _Change(application, version, None)
        homes = self._attendance.new_homes(application).items()
        return next((_Change(application, version, service) for service, version in homes), None)

    async def _redirect(self, name: str) -> None:
        """Make the next change that is due."""
        change: _Change | None = None

        def decide(schema: Schema) -> Registered | RegistrationRefusal:
            nonlocal change
            if (found := application_named(schema, name)) is None:
                return RegistrationRefusal(RefusalKind.NOT_FOUND, "the application was removed")
            change = self._next_change(found)
            if change is not None and change.service is not None:
                return rehome(schema, found.versions[change.version], change.service)
            version = found.current if change is None else change.version
            return promote(schema, found, version, as_newest=False)

        try:
            await self._means.registry.change(decide)
        except (RegistryRefused, MetadataError, CodecError) as error:
            logger.warning("current version not changed", application=name, reason=str(error))
            await asyncio.sleep(RETRY_S)
            return
        if change is not None:
            _report(*change)


def _report(before: Application, version: str, service: str | None) -> None:
    details = {"instead_of": before.current}
    if service is not None:
        details = {"instead_of": before.homes[service], "service": service}
    names = {"application": before.name, "version": version, **details}
    is_back = before.is_older(version, details["instead_of"])
    if is_back and version in before.overruled:
        is_back = False
        logger.warning(
            "overruled release runs again", **names, reason="the chosen one has no worker"
        )
    elif is_back:
        logger.warning("release rolled back", **names, reason="no newer version has a worker")
    else:
        logger.info("new calls return to a newer version", **names)
    audit("roll_back" if is_back else "roll_forward", before.versions[version], **details)
