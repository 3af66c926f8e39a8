"""Stores the rules and schedules that tasks declare. Drives `protocol.limits.declarations`."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from http import HTTPStatus
from typing import Final

import structlog

from restate_node.access.audit import AuditRecord, audited
from restate_node.cluster.metadata.errors import MetadataError
from restate_node.cluster.partition_client import LeaderTimeout
from restate_node.cluster.rule_store import RuleStore
from restate_node.protocol.limits import declarations
from restate_node.protocol.limits.declarations import with_stored
from restate_node.protocol.limits.rule_book import RuleBookFull
from restate_node.protocol.versions.draining import ROUND_S, TICK_S
from restate_node.roles.admin.flow_control import FlowControl
from restate_node.roles.admin.registry import RegistryError, SchemaRegistry
from restate_node.roles.admin.schedules import ScheduleControl, ScheduleError
from restate_node.types.execution.incidents import RECONCILER
from restate_node.types.execution.schedule_models import NewSchedule
from restate_node.types.execution.schema import Schema
from restate_node.wire.storage_codec import CodecError

logger = structlog.get_logger(__name__)

_PASSING: Final = (MetadataError, CodecError, LeaderTimeout, RegistryError, ScheduleError)


@dataclass(frozen=True, slots=True)
class DeclarationWriter:
    """Writes while it `has_turn`. Each write may be repeated, also by another node."""

    registry: SchemaRegistry
    rules: RuleStore
    flow: FlowControl
    schedules: ScheduleControl
    has_turn: Callable[[], bool]

    async def run(self) -> None:
        """Run until cancelled."""
        while True:
            await self.registry.watch.until(lambda schema: bool(_unstored(schema)))
            if not self.has_turn():
                await asyncio.sleep(TICK_S)
            elif not all([await self._store(one) for one in _unstored(self.registry.schema)]):
                await asyncio.sleep(ROUND_S)

    async def _store(self, service: str) -> bool:
        """Write the declarations of a service, and note that. False after a failure."""
        record = AuditRecord(RECONCILER, "node", "workers", "store_declarations", [service])
        try:
            with audited(record) as change:
                done = await self._write(self.registry.schema, service)
                change.result = "failed" if done.problem else "ok"
            await self.registry.change(partial(with_stored, service=service, done=done))
        except _PASSING as error:
            logger.warning(
                "limits and schedules not stored yet", service=service, reason=str(error)
            )
            return False
        if done.problem:
            logger.error("limit or schedule refused", service=service, reason=done.problem)
        return True

    async def _write(self, schema: Schema, service: str) -> declarations.Stored:
        tasks = declarations.declarations_of(schema.service(service))
        holds_back = declarations.is_fallback(schema, service)
        book, problem = await self.rules.read(), ""
        try:
            if puts := declarations.rule_changes(service, tasks, book, holds_back=holds_back):
                await self.flow.put(puts)
        except (RuleBookFull, ValueError) as error:
            problem = str(error)
        former = await self._schedule_names(service)
        for new in declarations.schedules_of(service, tasks):
            if not (holds_back and new.name in former):
                problem = await self._schedule(new) or problem
            former.discard(new.name)
        for name in () if holds_back else sorted(former):
            await self.schedules.delete(name)
        version = (await self.rules.read()).version
        return declarations.Stored(declarations.tag_of(schema, service), version, problem)

    async def _schedule(self, new: NewSchedule) -> str:
        """Create or update a schedule. Returns why it is invalid, if it is."""
        try:
            await self.schedules.put(new)
        except ScheduleError as error:
            if error.status is not HTTPStatus.BAD_REQUEST:
                raise
            return f"{new.target}: {error}"
        return ""

    async def _schedule_names(self, service: str) -> set[str]:
        """The schedules that tasks of this service have declared."""
        prefix, names = declarations.schedule_prefix(service), set[str]()
        async for view in self.schedules.all(prefix):
            if not view.name.startswith(prefix):
                break
            if view.target == f"{service}/{view.name.removeprefix(prefix)}":
                names.add(view.name)
        return names


def _unstored(schema: Schema) -> list[str]:
    return [name for name, done in schema.derived(declarations.stored).items() if done is None]
