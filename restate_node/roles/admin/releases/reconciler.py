"""Sends new calls to the right version of each application, and starts the draining of the other
versions.

Each admin node has a reconciler, and only the controller's reconciler acts. It stores nothing, so
the next one can begin at any point. If two act for a moment, each decides on the stored registry.

Drives `protocol.workers.rollout`.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine, Mapping
from functools import partial
from typing import Any, Final

import structlog

from restate_node.cluster.metadata.errors import MetadataError
from restate_node.protocol.schema_registration import (
    Decision,
    RegistrationRejection,
    RegistrationResult,
    RejectionKind,
    with_deployment,
)
from restate_node.protocol.workers.releases import (
    Application,
    application_named,
    applications,
    rolled_out,
    route,
)
from restate_node.protocol.workers.versions import Key
from restate_node.roles.admin.registry import RegistryError
from restate_node.roles.admin.releases.drain import RETRY_S, ReleaseContext, VersionDrainer, audit
from restate_node.runtime.task_center import TaskCenter, TaskKind
from restate_node.types.execution.schema import Schema
from restate_node.wire.storage_codec import CodecError

logger = structlog.get_logger(__name__)

TICK_S: Final = 0.25
_REMOVED: Final = RegistrationRejection(RejectionKind.NOT_FOUND, "the application was removed")


class Reconciler:
    """Routes new calls and drains old versions, in its task `run`.

    Each application has jobs of its own, so none holds up another.
    """

    def __init__(
        self, context: ReleaseContext, has_turn: Callable[[], bool], tasks: TaskCenter
    ) -> None:
        self._context = context
        self._has_turn = has_turn
        self._tasks = tasks
        self._drains: dict[str, VersionDrainer] = {}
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
        self._jobs = {key: job for key, job in self._jobs.items() if not job.done()}
        former, self._drains = self._drains, {}
        workers = self._context.worker_counts()
        for application in applications(self._context.registry.schema):
            name = application.name
            rollout = self._context.rollout(application)
            drain = self._drains[name] = former.get(name) or VersionDrainer(rollout, self._context)
            drain.rollout = rollout
            if rollout.next_route() is not None:
                self._start("promotion", name, partial(self._reroute, name))
            elif drain.has_work():
                self._start("drain", name, drain.round)
            if rolled_out(application, workers) is not None:
                self._start("rollout", name, partial(self._end_rollout, name, workers))

    def _start(self, kind: str, name: str, job: Callable[[], Coroutine[Any, Any, None]]) -> None:
        if (kind, name) not in self._jobs:
            self._jobs[kind, name] = self._tasks.spawn(TaskKind.BACKGROUND, kind, job())

    def _forget(self) -> None:
        for job in self._jobs.values():
            job.cancel()
        self._jobs.clear()
        self._drains.clear()

    async def _end_rollout(self, name: str, workers: Mapping[Key, int]) -> None:
        def decide(schema: Schema) -> Decision:
            if (found := application_named(schema, name)) is None:
                return _REMOVED
            if (version := rolled_out(found, workers)) is None:
                return RegistrationResult(schema, found.versions[found.current], is_new=False)
            return RegistrationResult(with_deployment(schema, version), version, is_new=False)

        try:
            await self._context.registry.change(decide)
        except (RegistryError, MetadataError, CodecError) as error:
            logger.warning("end of rollout not stored", application=name, reason=str(error))
            await asyncio.sleep(RETRY_S)

    async def _reroute(self, name: str) -> None:
        """Send the new calls of the application `name` to the versions that its rollout chooses.

        Each change is written to the registry. A failed write is logged, and followed by a pause.
        """
        registry = self._context.registry
        changes: list[tuple[Application, str, str, bool]] = []

        def decide(schema: Schema) -> Decision:
            changes.clear()
            if (found := application_named(schema, name)) is None:
                return _REMOVED
            rollout = self._context.rollout(found)
            if (change := rollout.next_route()) is None:
                return RegistrationResult(schema, found.versions[found.current], is_new=False)
            changes.append((found, *change, rollout.awaits_workers(change[0])))
            return route(schema, found, *change)

        try:
            while not registry.has(decide) and await registry.change(decide) and changes:
                _report(*changes[0])
        except (RegistryError, MetadataError, CodecError) as error:
            logger.warning("current version not changed", application=name, reason=str(error))
            await asyncio.sleep(RETRY_S)
        self._tick()  # The open invocations follow at once.


def _report(before: Application, service: str, version: str, awaits_workers: bool) -> None:
    details = {"instead_of": before.current}
    if service:
        details = {"instead_of": before.homes[service], "service": service}
    names = {"application": before.name, "version": version, **details}
    what = "roll_forward"
    if not before.history.is_older(version, details["instead_of"]):
        logger.info("new calls return to a newer version", **names)
    elif version in before.history.overruled:
        logger.warning(
            "overruled release runs again", **names, reason="the chosen one has no worker"
        )
    elif awaits_workers:
        what = "await_workers"
        logger.info("older version serves until the release has a worker", **names)
    else:
        what = "roll_back"
        logger.warning("release rolled back", **names, reason="no newer version has a worker")
    audit(what, before.versions[version], **details)
