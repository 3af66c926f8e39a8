"""Notes in the registry what a request changes in the rule or the schedule of a task.

The controller finds such a change, too, but only when it next writes for that service. Drives
`protocol.settings.changes.changed_by_hand`.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator, Awaitable, Callable, Iterable, Mapping
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from functools import partial
from typing import TypeAlias

from restate_node.cluster.metadata.errors import MetadataError
from restate_node.protocol.settings import of_tasks
from restate_node.protocol.settings.changes import changed_by_hand
from restate_node.roles.admin.flow_control import FlowControl
from restate_node.roles.admin.registry import RegistryError, SchemaRegistry
from restate_node.roles.admin.rest.json_bodies import ApiError
from restate_node.roles.admin.schedules import ScheduleControl
from restate_node.types.execution.jobs import scope_of
from restate_node.types.execution.schema import Schema
from restate_node.types.execution.service_settings import Values
from restate_node.wire.storage_codec import CodecError

_Task: TypeAlias = tuple[str, str]
"""The names of a service and of one of its tasks."""
_Read: TypeAlias = Callable[[], Awaitable[Mapping[_Task, Values]]]


def changing_rules(
    registry: SchemaRegistry, flow: FlowControl, patterns: Iterable[str]
) -> AbstractAsyncContextManager[None]:
    """Surround a change of these rules."""
    known = registry.schema.derived(_by_scope)
    tasks = {known[pattern]: pattern for pattern in patterns if pattern in known}

    async def read() -> Mapping[_Task, Values]:
        rules = {rule.pattern: rule for rule in (await flow.read()).rules} if tasks else {}
        return {task: of_tasks.rule_values(rules.get(scope)) for task, scope in tasks.items()}

    return _noting(registry, read)


def changing_schedule(
    registry: SchemaRegistry, schedules: ScheduleControl, name: str
) -> AbstractAsyncContextManager[None]:
    """Surround a change of this schedule."""
    task = registry.schema.derived(_by_schedule).get(name)

    async def read() -> Mapping[_Task, Values]:
        return {task: of_tasks.schedule_values(*task, await schedules.find(name))} if task else {}

    return _noting(registry, read)


@asynccontextmanager
async def _noting(registry: SchemaRegistry, read: _Read) -> AsyncGenerator[None]:
    """Note only the values that change: the controller may have yet to write the others."""
    before = await read()
    yield
    changes = dict[str, dict[str, str | None]]()
    for (service, task), values in (await read()).items():
        former = before[service, task]
        for field, value in values.items():
            if field not in former or former[field] != value:
                changes.setdefault(service, {})[f"{task}.{field}"] = value
    try:
        for service, values in changes.items():
            await registry.edit(partial(changed_by_hand, service=service, values=values))
    except (RegistryError, MetadataError, CodecError) as error:
        text = f"the change is made, but not yet noted as set by hand: {error}"
        raise ApiError(503, text) from None


def _tasks(schema: Schema) -> list[_Task]:
    services = {*schema.service_names(), *schema.settings}
    return [(service, task) for service in services for task in of_tasks.tasks_of(schema, service)]


def _by_scope(schema: Schema) -> dict[str, _Task]:
    return {scope_of(*task): task for task in schema.derived(_tasks)}


def _by_schedule(schema: Schema) -> dict[str, _Task]:
    return {of_tasks.schedule_name(*task): task for task in schema.derived(_tasks)}
