"""Applies `settings.precedence` to the registry. Pure functions compute the next schema.

    settled          after each registration, rollback and removal
    modify           an operator sets `public` or a duration
    changed_by_hand  an operator has changed the rule or the schedule of a task
    reset            an operator returns to the code's value
    read, written    the controller has read, or written, the rules and schedules of a service

`settled` decides from what is stored, and not from an event. So it also repairs a registry that a
node of 0.15.0 has changed: such a node keeps `Schema.settings`, but does not follow them.

Driven by `roles.admin.registry`, `roles.admin.task_settings` and `roles.admin.releases`.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, replace
from typing import NamedTuple

import msgspec
from msgspec import UNSET

from restate_node.protocol.limits.declarations import declaring_revision, stored, with_stored
from restate_node.protocol.schema_diff import changed_settings
from restate_node.protocol.schema_registration import (
    RegistrationRejection,
    RegistrationResult,
    RejectionKind,
    deployment_at,
)
from restate_node.protocol.settings import of_services, of_tasks
from restate_node.protocol.settings.of_tasks import task_of
from restate_node.protocol.settings.precedence import set_by_hand
from restate_node.protocol.versions.application import application_named, names_of
from restate_node.types.execution.handler_durations import Durations, written_durations
from restate_node.types.execution.schema import PUBLIC, Deployment, Schema, Service
from restate_node.types.execution.service_settings import Setting, Settings, Values
from restate_node.types.execution.targets import ServiceType
from restate_node.types.ids import Version
from restate_node.types.texts.durations import duration_text


@dataclass(frozen=True, slots=True, kw_only=True)
class ServiceChange(Durations[int | None]):
    """New options of a service. None leaves an option unchanged."""

    public: bool | None = None


class ByHand(NamedTuple):
    """An operator's value, and the one that would apply without it."""

    value: str | None
    declared: str | None


# ------------------------------------------------------------------------------ the code


def settled(before: Schema, after: Schema) -> Schema:
    """`after`, with the settings that follow from its code and from what operators have set."""
    notes, schema = before.derived(stored), after
    for name in sorted({*before.service_names(), *after.service_names(), *after.settings}):
        old, new = before.service(name), after.service(name)
        own, tasks = _parts(after.settings.get(name, {}))
        if own or old is not new:
            own = of_services.found_by_hand(old, own, is_replaced=_is_replaced(before, after, name))
        if (note := notes.get(name)) and not tasks and not note.problem:
            # A controller of 0.15.0 has written these declarations.
            tasks = of_tasks.after_code(before, name, {}, are_new_written=True)
        if own or tasks or name in after.derived(stored):
            decided = of_services.after_code(_replacing_revision(before, after, name), own)
            decided |= of_tasks.after_code(after, name, tasks)
            schema = _with(schema, name, own, decided)
    return _next(before, schema) if after is before else schema


def is_settled(schema: Schema) -> bool:
    return settled(schema, schema) is schema


def settled_result(before: Schema, result: RegistrationResult) -> RegistrationResult:
    """The result of a registration with its settings, and with a list of those that it changes."""
    if result.schema is before:
        return result
    after = settled(before, result.schema)
    deployment = after.deployments.get(result.deployment.id, result.deployment)
    changed = (*changed_settings(before, after, deployment.services), *_replaced(before, after))
    return replace(result, schema=after, deployment=deployment, changed_settings=changed)


def with_declared(schema: Schema, uri: str, found: Mapping[str, Service]) -> Schema:
    """Learn what the code at an address declares, if a node up to 0.15.0 has stored its revisions.

    `found` has services of that code. Where a revision differs from them, an operator has set it.
    """
    after = schema
    for name, service in sorted(found.items()):
        deployment, declared = deployment_at(after, uri), service.declared
        known = deployment and deployment.services.get(name)
        if deployment is None or known is None or known.declared is not None or declared is None:
            continue
        own, tasks = _parts(after.settings.get(name, {}))
        if not (own or declared or known.setting_values()):
            continue
        known = replace(known, declared=declared)
        deployment = replace(deployment, services={**deployment.services, name: known})
        after = replace(after, deployments={**after.deployments, deployment.id: deployment})
        if after.service(name) is known:
            kept = {one: set_by_hand(declared.get(one), own[one].value) for one in own}
            kept = of_services.found_by_hand(known, kept, is_replaced=False)
            after = _with(after, name, {}, {**kept, **tasks})
    return _next(schema, after)


# ------------------------------------------------------------------------------ operators


def by_hand(schema: Schema, service: str) -> dict[str, ByHand]:
    """The settings of a service that an operator has set or deleted."""
    latest = schema.service(service)
    own, tasks = _parts(schema.settings.get(service, {}))
    own = of_services.found_by_hand(latest, own, is_replaced=False)
    found = {name: one.by_hand for name, one in {**own, **tasks}.items() if one.is_by_hand}
    if not found:
        return {}
    code = of_services.declared_by(declaring_revision(schema, service) or latest, own)
    declared = {**code, **of_tasks.Code.of(schema, service).wanted}
    return {
        name: ByHand(value, declared.get(name))
        for name, value in sorted(found.items())
        if value is not UNSET
    }


def modify(schema: Schema, service: str, change: ServiceChange) -> Schema | RegistrationRejection:
    """Set options of a service by hand."""
    if (known := schema.service(service)) is None:
        text = f"not found in the schema registry: service with name '{service}'"
        return RegistrationRejection(RejectionKind.NOT_FOUND, text)
    retention = change.workflow_completion_retention_ms
    if retention is not None and known.type is not ServiceType.WORKFLOW:
        text = f"modifying retention time for service type {known.type.label} is unsupported"
        return RegistrationRejection(RejectionKind.INVALID, text)
    given = written_durations(change, lambda ms: None if ms is None else duration_text(ms))
    given[PUBLIC] = None if change.public is None else str(change.public).lower()
    own, tasks = _parts(schema.settings.get(service, {}))
    own = of_services.found_by_hand(known, own, is_replaced=False)
    # A removed owner may return. Most releases declare what their predecessor has declared.
    declared = of_services.declared_by(declaring_revision(schema, service) or known, own)
    new = {
        name: set_by_hand(declared.get(name), value)
        for name, value in given.items()
        if value is not None and not (name in own and own[name].value == value)
    }
    return _next(schema, _with(schema, service, own, {**own, **new, **tasks}))


def reset(schema: Schema, service: str, name: str) -> Schema | RegistrationRejection:
    """Return a setting to the code's value. One that has that value already stays as it is."""
    task, _, field = name.rpartition(".")
    is_known = field in of_tasks.FIELDS if task else name in of_services.SERVICE_SETTINGS
    if not (is_known and task in ("", *of_tasks.tasks_of(schema, service))) or not (
        schema.service(service) or service in schema.settings
    ):
        text = f"the service {service!r} has no setting {name!r}"
        return RegistrationRejection(RejectionKind.NOT_FOUND, text)
    if name not in by_hand(schema, service):
        return schema
    own, tasks = _parts(schema.settings.get(service, {}))
    own = of_services.found_by_hand(schema.service(service), own, is_replaced=False)
    if task:
        tasks[name] = msgspec.structs.replace(tasks[name], by_hand=UNSET)
    kept = {one: setting for one, setting in own.items() if one != name}
    after = _with(schema, service, own, kept | of_tasks.after_code(schema, service, tasks))
    if task and schema.service(service):  # The controller also tries again what it has refused.
        after = with_stored(after, service, None)
    return _next(schema, after)


def changed_by_hand(schema: Schema, service: str, values: Values) -> Schema:
    """Note that an operator has given these values to the rules or schedules of a service."""
    after = settled(schema, schema)
    code, (own, tasks) = of_tasks.Code.of(after, service), _parts(after.settings.get(service, {}))
    for name, value in values.items():
        task, _, field = name.rpartition(".")
        new = code.after_change(name, tasks.get(name), value)
        if field in of_tasks.OF_SCHEDULE and of_tasks.is_due(tasks, task, of_tasks.OF_SCHEDULE):
            # The controller may be overwriting this change: only rules have a precondition.
            new = msgspec.structs.replace(new, is_written=False)
        tasks[name] = new
    return _next(schema, _with_tasks(after, service, own, tasks))


# ------------------------------------------------------------------------------ the controller


def due_services(schema: Schema) -> list[str]:
    """The services whose rules or schedules the controller has yet to write."""
    notes = schema.derived(stored)
    unwritten = {
        name
        for name, settings in schema.settings.items()
        if not all(one.is_written for one in settings.values())
    }
    refused = {name for name, note in notes.items() if note and note.problem}
    return sorted((unwritten - refused) | {name for name, note in notes.items() if note is None})


def read(schema: Schema, service: str, known: Settings, found: Settings) -> Schema:
    """Store what the controller has `found`, where the settings are still the `known` ones."""
    own, tasks = _parts(schema.settings.get(service, {}))
    tasks |= {name: one for name, one in found.items() if tasks.get(name) == known.get(name)}
    return _next(schema, _with_tasks(schema, service, own, tasks))


def written(schema: Schema, service: str, known: Settings) -> Schema:
    """Note that the controller has written the `known` settings. Others may have come meanwhile."""
    done = {name: msgspec.structs.replace(one, is_written=True) for name, one in known.items()}
    return read(schema, service, known, done)


# ------------------------------------------------------------------------------ details


def _parts(settings: Settings) -> tuple[Settings, dict[str, Setting]]:
    """The settings of the service itself, and those of its tasks."""
    tasks = {name: one for name, one in settings.items() if task_of(name)}
    return {name: one for name, one in settings.items() if name not in tasks}, tasks


def _is_replaced(before: Schema, after: Schema, service: str) -> bool:
    """Whether other code gets the calls. New code in the same deployment has its declarations."""
    old, new = before.latest_deployment(service), after.latest_deployment(service)
    if old is None or new is None or old.id != new.id:
        return True
    former, present = old.services[service], new.services[service]
    return present.declared is not None and present.overrides != former.overrides


def _replacing_revision(before: Schema, after: Schema, service: str) -> Service | None:
    """The revision whose declarations replace values of the service itself that were set by hand.

    A release owns an object or a workflow only from its first attempt on, so `is_fallback` misses
    an earlier fallback. Older code therefore counts only in the step that rolls back to it.
    """
    revision = declaring_revision(after, service)
    name, route = names_of(after.latest_deployment(service))
    former, application = application_named(before, name), application_named(after, name)
    if not (revision and application and route) or revision.type is ServiceType.SERVICE:
        return revision
    history, versions = application.history, application.versions
    owner = former.ownership.owners.get(service, "") if former else ""
    if history.is_pinned or history.is_older(route, owner):
        return revision
    newer = (one for one in history.order if history.is_older(route, one))
    may_return = any(one not in versions or service in versions[one].services for one in newer)
    return None if may_return else revision


def _with_tasks(schema: Schema, service: str, own: Settings, tasks: Settings) -> Schema:
    return _with(schema, service, own, {**own, **of_tasks.after_code(schema, service, tasks)})


def _with(schema: Schema, service: str, former: Settings, settings: Settings) -> Schema:
    """The schema with these settings of a service, whose revisions now have the `former` values."""
    own, deployments = _parts(settings)[0], dict[str, Deployment]()
    for known in schema.deployments.values() if own or former else ():
        old = known.services.get(service)
        if old and (new := of_services.with_settings(old, former, own)) is not old:
            deployments[known.id] = replace(known, services={**known.services, service: new})
    if not deployments and settings == schema.settings.get(service, {}):
        return schema
    everyone = {name: one for name, one in {**schema.settings, service: settings}.items() if one}
    return replace(schema, deployments={**schema.deployments, **deployments}, settings=everyone)


def _next(before: Schema, after: Schema) -> Schema:
    return before if after is before else replace(after, version=Version(before.version + 1))


def _replaced(before: Schema, after: Schema) -> Iterator[str]:
    """Describe each value of a task that an operator has set, and that the code now replaces."""
    for service, settings in before.settings.items():
        for name, old in settings.items():
            new = after.settings.get(service, {}).get(name, Setting())
            if task_of(name) and old.is_by_hand and new.value != old.value:
                former, present = (one.value or "none" for one in (old, new))
                yield f"{service}: {name} changes from {former} to {present}"
