"""Decides which invocations a check of new code covers, and which verdicts follow from the code's
manifest without a replay.

Driven by `roles.admin.replay.checks`.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, replace
from typing import Final

from restate_node.protocol.invocation.handler_kinds import change_text, may_run_as
from restate_node.protocol.schema_registration import Route, deployment_at
from restate_node.types.execution.attempts import PROTOCOL_VERSION_MAX
from restate_node.types.execution.replays import (
    EXPLICIT_RECOVERY,
    Journal,
    Mismatch,
    MismatchCause,
    ReplaySkipped,
    Verdict,
)
from restate_node.types.execution.schema import Deployment, Schema

BY_REQUEST: Final = ReplaySkipped("the request skips it")
_NO_SERVICE: Final = Mismatch(MismatchCause.GONE, "the code has no such service")
_NO_HANDLER: Final = Mismatch(MismatchCause.GONE, "the code has no such handler")


@dataclass(frozen=True, slots=True)
class CheckScope:
    """The code under test, and the invocations that it would have to continue."""

    schema: Schema
    code: Mapping[str, Deployment]
    """The deployment under test for each of its services."""
    sources: frozenset[str]
    """The ids of the deployments whose invocations are checked."""
    skip: frozenset[str]
    """Services and handlers, as `Order` or `Order/run`."""
    is_move: bool = False
    only_begun_of: tuple[str, ...] = ()
    """In these services, only the invocations that are pinned or paused are checked."""

    def deployment_for(self, service: str, pinned: str | None) -> str | None:
        """The deployment on which an invocation would run now."""
        latest = self.schema.latest_deployment(service)
        return pinned or (None if latest is None else latest.id)

    def concerns(self, service: str, pinned: str | None) -> bool:
        """Whether the check covers an invocation of `service` with this pinned deployment.

        A move covers only pinned invocations, because the others go to the latest deployment
        anyway.
        """
        return (pinned if self.is_move else self.deployment_for(service, pinned)) in self.sources

    def stays_session(self, service: str, pinned: str | None) -> bool:
        """Whether the service is a session object of workers in both the old and the new code.
        Session objects ignore their journals.
        """
        own = self.schema.deployment(pinned or "")
        if own is None or not own.is_connected or service not in own.services:
            return False
        return own.services[service].is_session and self.code[service].services[service].is_session

    def obstacle(self, service: str, handler: str, service_type: str | None = None) -> Verdict:
        """The verdict for all invocations of a handler, if it can be given without a replay.

        None if their journals must be replayed.
        """
        if service in self.skip or f"{service}/{handler}" in self.skip:
            return BY_REQUEST
        if service not in self.code:
            return _NO_SERVICE
        found = self.code[service].services[service]
        if handler not in found.handlers:
            return _NO_HANDLER
        if service_type not in (None, found.type.value):
            return Mismatch(
                MismatchCause.GONE, f"the code has this service as a {found.type.label}"
            )
        return None

    def change_of_kind(self, journal: Journal) -> Mismatch | None:
        """Why an invocation that has begun cannot go on in a handler of another kind, or None."""
        target, has_begun = journal.target, len(journal.entries) > 1
        code = self.code[target.service].services[target.service]
        present = code.handlers[target.handler].kind
        if not has_begun or may_run_as(target.kind, present):
            return None
        return Mismatch(MismatchCause.GONE, f"the handler {change_text(target.kind, present)}")


def scope_of_check(
    schema: Schema,
    code: Deployment,
    source: str | None,
    skip: Iterable[str] = (),
    route: Route = (),
) -> CheckScope:
    """Decide which invocations a check of new code covers.

    Without a `source`, it covers the deployment at the code's address, and all deployments that
    share a service with the code.
    """
    related = {
        known.id
        for known in schema.deployments.values()
        if not known.services.keys().isdisjoint(code.services)
    }
    if (replaced := deployment_at(schema, code.uri, route)) is not None:
        related.add(replaced.id)
    sources = frozenset(related if source is None else [source])
    return CheckScope(schema, dict.fromkeys(code.services, code), sources, frozenset(skip))


def without_waiting_calls(scope: CheckScope) -> CheckScope:
    """Narrow the scope to the invocations that have begun, and so have a journal to replay."""
    return replace(scope, only_begun_of=tuple(scope.code))


def without_waiting_jobs(scope: CheckScope) -> CheckScope:
    """Narrow the scope of a deploy's check, so that it skips jobs that have not begun.

    Such a job fits any code, because it waits until a worker can run it. So the time of a deploy
    does not grow with the backlog.
    """
    services = filter(None, map(scope.schema.service, scope.schema.service_names()))
    return replace(scope, only_begun_of=tuple(one.name for one in services if one.has_only_tasks))


def scope_of_move(
    schema: Schema, source: str, code: Mapping[str, Deployment], skip: Iterable[str] = ()
) -> CheckScope:
    """The scope of the check before a move: the invocations pinned to the deployment `source`."""
    return CheckScope(
        schema,
        code,
        frozenset([source]),
        frozenset(skip),
        is_move=True,
        only_begun_of=schema.service_names(),
    )


def successors(schema: Schema, source: str, wanted: Deployment | None) -> dict[str, Deployment]:
    """Where the invocations of each service move: to `wanted`, or to its latest deployment."""
    if wanted is not None:
        return {} if wanted.id == source else dict.fromkeys(wanted.services, wanted)
    old = schema.deployments.get(source)
    names = schema.service_names() if old is None else old.services
    latest = ((name, schema.latest_deployment(name)) for name in names)
    return {name: found for name, found in latest if found is not None and found.id != source}


def names_in(deployments: Iterable[Deployment]) -> set[str]:
    """The names of all services and handlers, such as `Order` and `Order/run`.

    A request may ask to skip these.
    """
    services = [service for known in deployments for service in known.services.values()]
    handlers = {f"{service.name}/{name}" for service in services for name in service.handlers}
    return handlers | {service.name for service in services}


def version_of(journal: Journal, code: Deployment) -> int:
    """The protocol version of the replay. An invocation keeps the version with which it began."""
    return journal.protocol_version or min(PROTOCOL_VERSION_MAX, code.protocol_version_max)


def obstacle_to_replay(journal: Journal, code: Deployment) -> Verdict:
    """The verdict for a journal that must not be replayed. `code` has the journal's service."""
    if code.services[journal.target.service].is_session:
        return EXPLICIT_RECOVERY
    version = version_of(journal, code)
    if not code.protocol_version_min <= version <= code.protocol_version_max:
        text = f"the SDK does not support version {version} of the protocol, which the journal has"
        return Mismatch(MismatchCause.VERSION, text)
    return None
