"""Empties the old versions of one application, in rounds.

    a service with workers    its stranded invocations in that version continue
    an abandoned service      a pass moves or strands its invocations in that version
    an abandoned version      it is removed once it is drained

Each round begins from what the partitions and the registry have, so it may end at any point.

Drives `protocol.workers.draining`.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Callable, Container
from dataclasses import dataclass
from functools import partial
from typing import Final, TypeAlias

import structlog

from restate_node.access.audit import Change, audited
from restate_node.cluster.metadata_errors import MetadataError
from restate_node.protocol.workers.attendance import Attendance
from restate_node.protocol.workers.draining import Draining, Fate, is_drained, why_stranded
from restate_node.protocol.workers.releases import Application, application_named, dropped_handlers
from restate_node.roles.admin.invocation_control import ControlRequest, InvocationControl
from restate_node.roles.admin.registry import SchemaRegistry
from restate_node.roles.admin.replay.checks import CheckRefused, Checks, refusing
from restate_node.roles.admin.replay.stored import PAUSED, Listed
from restate_node.roles.admin.replay.uses import deployment_uses
from restate_node.types.execution.incidents import CHECK, CHECK_OF_WAIT, KEEPER, Stranding
from restate_node.types.execution.invocations import parse_id_text, partition_key_of_id
from restate_node.types.execution.replay_documents import MoveInvocations
from restate_node.types.execution.replays import Verdict
from restate_node.types.execution.schema import Deployment, Schema
from restate_node.types.messages.invocations import Control, Controlled, ControlStatus
from restate_node.types.messages.journals import StrandInvocation
from restate_node.wire.storage_codec import CodecError

logger = structlog.get_logger(__name__)

ROUND_S: Final = 2.0
RETRY_S: Final = 5.0
_CHECKS: Final = (KEEPER, CHECK, CHECK_OF_WAIT)
"""What these have paused continues on code that fits."""

_Counts: TypeAlias = Counter[tuple[str, str, str | None]]
"""See `StoredInvocations.count_open`."""


@dataclass(frozen=True, slots=True)
class KeeperMeans:
    """What the keeper reads and changes."""

    registry: SchemaRegistry
    checks: Checks
    controls: InvocationControl
    move_after_s: Callable[[], float | None]
    """None while no version counts as abandoned."""


def audit(what: str, version: Deployment, **details: object) -> None:
    """Write what the keeper has done to the audit trail."""
    with audited(Change(KEEPER, "node", "workers", what, [version.uri], "ok")) as change:
        change.details |= details


class Drain:
    """What the keeper remembers of one application, to spare work."""

    def __init__(self, name: str, means: KeeperMeans, attendance: Attendance) -> None:
        self._name = name
        self._means = means
        self._attendance = attendance
        self._drainings: dict[str, Draining] = {}
        self._searched: dict[str, tuple[dict[str, float], int]] = {}
        """For each version at the last search: its attended services, and their paused calls."""
        self._needed: set[str] = set()

    def has_work(self, application: Application) -> bool:
        """Whether a round may change anything. With one version, only new workers do."""
        attended = {one.id: self._attendance.attended(one) for one in application.versions.values()}
        searched = {key: services for key, (services, _) in self._searched.items()}
        return any(attended.values()) and (len(attended) > 1 or attended != searched)

    async def round(self) -> None:
        """Do what is due, and wait until the next round is. Cancellation-safe."""
        pause_s = ROUND_S
        try:
            with refusing():
                if application := application_named(self._means.registry.schema, self._name):
                    await self._tend(application)
        except (CheckRefused, MetadataError, CodecError) as error:
            logger.warning(
                "old versions not drained yet", application=self._name, reason=str(error)
            )
            pause_s = RETRY_S
        await asyncio.sleep(pause_s)

    async def _tend(self, application: Application) -> None:
        versions = application.versions.values()
        paused = await self._means.checks.stored.count_open((PAUSED,))
        searched: dict[str, tuple[dict[str, float], int]] = {}
        for version in versions:
            attended = self._attendance.attended(version)
            searched[version.id] = attended, (count := _count(paused, version, attended))
            if count and searched[version.id] != self._searched.get(version.id):
                await self._resume_stranded(version, attended)
        self._searched = searched
        schema = self._means.registry.schema
        left = {
            one.id: one
            for one in versions
            if self._successors(one) or self._is_abandoned(schema, one)
        }
        self._drainings = {key: one for key, one in self._drainings.items() if key in left}
        self._needed.intersection_update(left)
        for old in left.values():
            await self._drain(old, paused)

    def _successors(self, version: Deployment) -> dict[str, Deployment]:
        application = application_named(self._means.registry.schema, self._name)
        if application is None or (after_s := self._means.move_after_s()) is None:
            return {}
        return self._attendance.successors(application, version, after_s)

    def _is_abandoned(self, schema: Schema, version: Deployment) -> bool:
        application, after_s = application_named(schema, self._name), self._means.move_after_s()
        if application is None or after_s is None:
            return False
        return self._attendance.is_abandoned(application, version, after_s)

    async def _resume_stranded(self, version: Deployment, services: Container[str]) -> None:
        count = 0
        async for page in self._means.checks.stored.paused_by(KEEPER, version.id, services):
            count += sum(await asyncio.gather(*(_resume(self._means, one) for one in page)))
        if count:
            audit("resume_invocations", version, resumed=count)

    async def _drain(self, old: Deployment, paused: _Counts) -> None:
        draining, now_s = self._drainings.get(old.id), asyncio.get_running_loop().time
        successors = self._successors(old)
        if draining is None or not draining.is_for(successors):
            draining = self._drainings[old.id] = Draining(successors)
        if now_s() < draining.due_s:
            return
        pinned = _count(await self._means.checks.stored.count_open(), old, successors)
        if not pinned:
            await self._remove(old)
            draining.back_off(now_s())
        elif draining.needs_pass(pinned - _count(paused, old, successors)):
            for code in {one.id: one for one in successors.values()}.values():
                await _Move(
                    self._means, old, code, draining, partial(self._is_due, old, code)
                ).run()
            draining.end_pass(now_s())

    def _is_due(self, old: Deployment, code: Deployment, service: str) -> bool:
        successor = self._successors(old).get(service)
        return successor is not None and successor.id == code.id

    async def _remove(self, old: Deployment) -> None:
        if not self._is_abandoned(self._means.registry.schema, old):
            return
        uses = (await deployment_uses(self._means.checks)).deployments
        if (use := next((one for one in uses if one.id == old.id), None)) is None:
            return
        if is_drained(use):
            if await self._means.registry.remove_if(old.id, lambda at: self._is_abandoned(at, old)):
                audit("remove_version", old, services_removed=" ".join(use.latest_for) or None)
        elif not use.pinned and old.id not in self._needed:
            self._needed.add(old.id)
            schema = self._means.registry.schema
            logger.warning(
                "old version is kept for handlers that the current one lacks",
                uri=old.uri,
                handlers=", ".join(dropped_handlers(schema, schema.deployments.get(old.id, old))),
                calls=use.waiting,
                schedules=use.schedules,
                remedy="start a worker with them, or cancel the calls and delete the schedules",
            )


class _Move:
    """The part of a pass that goes to one successor, and its `Follower`."""

    def __init__(
        self,
        means: KeeperMeans,
        old: Deployment,
        code: Deployment,
        draining: Draining,
        is_due: Callable[[str], bool],
    ) -> None:
        self._means = means
        self._old = old
        self._code = code
        self._draining = draining
        self._is_due = is_due
        self._counts = Counter[str]()

    async def run(self) -> None:
        code = self._code
        try:
            await self._means.checks.move_all(self._old.id, MoveInvocations(code.id), self)
        finally:
            if counts := +self._counts:
                audit("move_invocations", self._old, to=code.uri, **counts)

    def wants(self, one: Listed) -> bool:
        """See `Follower`. The rest of a pass waits if the old version returns."""
        handler, is_paused = f"{one.service}/{one.handler}", one.status == PAUSED
        successor = self._draining.successors.get(one.service)
        if successor is None or successor.id != self._code.id:
            return False
        if not self._draining.wants(handler, is_paused=is_paused):
            return False
        if not (is_due := self._is_due(one.service)):
            self._draining.postpone(handler, is_paused=is_paused)
        return is_due

    async def judged(self, one: Listed, verdict: Verdict) -> None:
        """See `Follower`."""
        handler, is_paused = f"{one.service}/{one.handler}", one.status == PAUSED
        fate = self._draining.fate(handler, verdict, is_paused=is_paused)
        if fate is Fate.MOVED:
            self._counts["moved"] += 1
            if is_paused and await self._is_paused_by_check(one):
                is_resumed = await _resume(self._means, one.id)
                self._counts["resumed"] += is_resumed
        elif fate is Fate.STRAND and verdict is not None:
            status = await self._strand(one, why_stranded(self._old, self._code, verdict))
            self._counts["paused"] += status is ControlStatus.DONE
            if status in (ControlStatus.NOT_RUNNING, ControlStatus.PIN_FIXED):
                self._draining.postpone(handler)

    async def _is_paused_by_check(self, one: Listed) -> bool:
        columns = ("last_operation", "last_operation_by")
        row = await self._means.controls.columns_of(parse_id_text(one.id), columns) or {}
        return row.get("last_operation") == "pause" and row["last_operation_by"] in _CHECKS

    async def _strand(self, one: Listed, reason: str) -> ControlStatus:
        change = Stranding(parse_id_text(one.id), self._old.id, reason)
        done = await self._means.checks.calls.call(
            partition_key_of_id(change.invocation),
            lambda partition: StrandInvocation(partition, change),
            Controlled,
        )
        return done.status


async def _resume(means: KeeperMeans, invocation: str) -> bool:
    request = ControlRequest(Control.RESUME, parse_id_text(invocation), by=KEEPER)
    return (await means.controls.control(request)).status is ControlStatus.DONE


def _count(counts: _Counts, version: Deployment, services: Container[str]) -> int:
    return sum(
        count
        for (service, _, pinned), count in counts.items()
        if pinned == version.id and service in services
    )
