"""Empties the abandoned versions of one application, in rounds.

    a version with workers    its stranded invocations continue
    an abandoned version      a pass moves or strands its invocations ─▶ drained: it is removed

Each round begins from what the partitions and the registry have, so it may end at any point.

Drives `protocol.workers.draining`.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

import structlog

from restate_node.access.audit import Change, audited
from restate_node.cluster.metadata_errors import MetadataError
from restate_node.protocol.workers.attendance import Attendance
from restate_node.protocol.workers.draining import Draining, Fate, is_drained, why_stranded
from restate_node.protocol.workers.releases import Application, application_named
from restate_node.roles.admin.invocation_control import ControlRequest, InvocationControl
from restate_node.roles.admin.registry import SchemaRegistry
from restate_node.roles.admin.replay import misfits
from restate_node.roles.admin.replay.checks import CheckRefused, Checks, refusing
from restate_node.roles.admin.replay.stored import PAUSED, Listed
from restate_node.roles.admin.replay.uses import deployment_uses
from restate_node.types.execution.incidents import KEEPER, Stranding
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
_CHECKS: Final = (KEEPER, misfits.OPERATOR, misfits.OPERATOR_FOR_WAITS)
"""What these have paused continues on code that fits."""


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
        self._searched: dict[str, tuple[float, int]] = {}
        """For each version, its spell of workers and its paused invocations at the last search."""
        self._is_settled = False
        """Its only version has no stranded invocation."""
        self._needed: set[str] = set()

    def has_work(self, application: Application) -> bool:
        """Whether a round may change anything."""
        self._is_settled &= len(application.versions) == 1
        since = map(self._attendance.attended_since_s, application.versions.values())
        return not self._is_settled and any(one is not None for one in since)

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
        paused = _by_deployment(await self._means.checks.stored.count_open((PAUSED,)))
        searched: dict[str, tuple[float, int]] = {}
        for version in versions:
            if (since_s := self._attendance.attended_since_s(version)) is not None:
                searched[version.id] = since_s, paused[version.id]
                if paused[version.id] and searched[version.id] != self._searched.get(version.id):
                    await self._resume_stranded(version)
        self._searched, self._is_settled = searched, len(versions) == len(searched) == 1
        schema = self._means.registry.schema
        abandoned = {one.id: one for one in versions if self._is_abandoned(schema, one)}
        self._drainings = {key: one for key, one in self._drainings.items() if key in abandoned}
        self._needed.intersection_update(abandoned)
        for old in abandoned.values():
            await self._drain(old, application.versions[application.current], paused[old.id])

    def _is_abandoned(self, schema: Schema, version: Deployment) -> bool:
        application, after_s = application_named(schema, self._name), self._means.move_after_s()
        if application is None or after_s is None:
            return False
        return self._attendance.is_abandoned(application, version, after_s)

    async def _resume_stranded(self, version: Deployment) -> None:
        count = 0
        async for page in self._means.checks.stored.paused_by(KEEPER, version.id):
            count += sum(await asyncio.gather(*(_resume(self._means, one) for one in page)))
        if count:
            audit("resume_invocations", version, resumed=count)

    async def _drain(self, old: Deployment, code: Deployment, paused: int) -> None:
        draining, now_s = self._drainings.get(old.id), asyncio.get_running_loop().time
        if draining is None or not draining.is_for(code):
            draining = self._drainings[old.id] = Draining(code)
        if now_s() < draining.due_s:
            return
        pinned = _by_deployment(await self._means.checks.stored.count_open())[old.id]
        if not pinned:
            await self._remove(old)
            draining.back_off(now_s())
        elif draining.needs_pass(pinned - paused):
            await _Pass(self._means, old, draining, lambda: self._is_due(old, code)).run()

    def _is_due(self, old: Deployment, code: Deployment) -> bool:
        schema = self._means.registry.schema
        application = application_named(schema, self._name)
        if application is None or application.versions[application.current].id != code.id:
            return False
        return self._is_abandoned(schema, old)

    async def _remove(self, old: Deployment) -> None:
        uses = (await deployment_uses(self._means.checks)).deployments
        if (use := next((one for one in uses if one.id == old.id), None)) is None:
            return
        if is_drained(use):
            if await self._means.registry.remove_if(old.id, lambda at: self._is_abandoned(at, old)):
                audit("remove_version", old, services_removed=" ".join(use.latest_for) or None)
        elif not use.pinned and old.id not in self._needed:
            self._needed.add(old.id)
            logger.warning(
                "old version is kept for services that the current one lacks",
                uri=old.uri,
                services=", ".join(use.latest_for),
                calls=use.waiting,
                schedules=use.schedules,
                remedy="start a worker with them, or cancel the calls and delete the schedules",
            )


class _Pass:
    """The `Follower` of one move."""

    def __init__(
        self, means: KeeperMeans, old: Deployment, draining: Draining, is_due: Callable[[], bool]
    ) -> None:
        self._means = means
        self._old = old
        self._draining = draining
        self._is_due = is_due
        self._counts = Counter[str]()

    async def run(self) -> None:
        code = self._draining.code
        try:
            await self._means.checks.move_all(self._old.id, MoveInvocations(code.id), self)
            self._draining.end_pass(asyncio.get_running_loop().time())
        finally:
            if counts := +self._counts:
                audit("move_invocations", self._old, to=code.uri, **counts)

    def wants(self, one: Listed) -> bool:
        """See `Follower`. The rest of a pass waits if the old version returns."""
        handler, is_paused = f"{one.service}/{one.handler}", one.status == PAUSED
        if not self._draining.wants(handler, is_paused=is_paused):
            return False
        if not (is_due := self._is_due()):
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
            status = await self._strand(one, why_stranded(self._old, self._draining.code, verdict))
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


def _by_deployment(counts: Counter[tuple[str, str, str | None]]) -> Counter[str | None]:
    sums = Counter[str | None]()
    for (_, _, deployment), count in counts.items():
        sums[deployment] += count
    return sums
