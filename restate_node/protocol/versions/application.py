"""What the registry stores of an application.

    application shop ─┬ connect://shop/4f2a   revision 1
                      └ connect://shop/9c01   revision 2    current: new calls go here

Each version of a connected application is an ordinary deployment. The metadata of the current one
has the `VersionHistory` and the `Ownership`, so a version that was removed long ago is still known.
An embedded application has one deployment, whose code each version replaces.
"""

from __future__ import annotations

import shlex
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Final, TypeVar
from urllib.parse import quote

import msgspec

from restate_node.protocol.versions.availability import (
    LINK,
    TUNNEL,
    Program,
    VersionHistory,
    VersionPolicy,
    unreleased,
)
from restate_node.types.execution.schema import CONNECTED, Deployment, Handler, Schema
from restate_node.types.execution.targets import ServiceType
from restate_node.types.texts.decoding import UNDECODABLE

APPLICATION_KEY: Final = "restate-node.application"
VERSION_KEY: Final = "restate-node.version"
PROMOTION_KEY: Final = "restate-node.promotion"
ORDER_KEY: Final = "restate-node.versions"
WITHDRAWN_KEY: Final = "restate-node.overruled"
PINNED_KEY: Final = "restate-node.pinned"
"""With the three keys above, the metadata that holds the `VersionHistory`. Lists are JSON."""
SOURCE_KEY: Final = "restate-node.source"
"""The digest of the source tree, if all workers of the version have had the same."""
PROGRAMS_KEY: Final = "restate-node.programs"
"""A list with the services of each `Program`, between spaces."""
UNRELEASED_KEY: Final = "restate-node.unreleased"
"""Lists the programs of an embedded application that have not run this version yet. The value has
the same form as that of `PROGRAMS_KEY`."""
UNCHECKED_KEY: Final = "restate-node.unchecked"
"""The services, between spaces, whose open invocations began with other code."""
ROLLOUT_KEY: Final = "restate-node.rollout"
"""JSON with the `rollout_targets`."""
OWNERSHIP_KEY: Final = "restate-node.ownership"
_T = TypeVar("_T")


class Baseline(msgspec.Struct, frozen=True, omit_defaults=True):
    """The workers that an older version has left for a service, beside a newer version."""

    workers: int = 0
    is_kept: bool = False
    """Whether they have run so long beside a complete release that somebody must keep them."""
    is_exceeded: bool = False
    """Whether somebody has started a further worker. A reconnection is no start."""


class Ownership(msgspec.Struct, frozen=True):
    """The record from which `rollback` decides, and which has its decision. Since format 13."""

    owners: dict[str, str]
    """By service, the version whose state, limits and schedules it has."""
    baselines: dict[str, dict[str, Baseline]] = {}
    """By version and service."""


@dataclass(frozen=True, slots=True)
class Application:
    """The registered versions of one application."""

    name: str
    versions: Mapping[str, Deployment]
    history: VersionHistory
    routes: Mapping[str, str]
    """The version that gets the new calls of each service, unless another deployment does."""
    ownership: Ownership
    is_recorded: bool
    """Whether the registry has the `Ownership`. Nodes of format 12 would not keep it true, so the
    controller stores it when none is left. Until then, the newest release counts as the owner."""

    @property
    def current(self) -> str:
        return self.history.current

    @property
    def policy(self) -> VersionPolicy:
        return (
            LINK if self.versions[self.current].uri == uri_of(self.name, self.current) else TUNNEL
        )

    @property
    def services(self) -> list[str]:
        """The services of all versions."""
        return sorted({name for version in self.versions.values() for name in version.services})

    def why_no_new_calls(self, version: str) -> str:
        """Why a version gets no new calls, for a worker's log.

        Empty unless another takes precedence.
        """
        if self.history.is_pinned and version != self.current:
            return f"this worker gets no new calls: {self.name} is pinned to {self.current}"
        if self.history.is_older(version, self.current):
            return f"this worker gets only the new calls that the newer {self.current} cannot take"
        return ""

    def would_read_newer_state(self, service: str, version: str) -> bool:
        """Whether the service has state, and this version of it is older than its owner."""
        owner, code = self.ownership.owners.get(service, ""), self.versions[version]
        is_older = service in code.services and self.history.is_older(version, owner)
        return is_older and _has_state(code, service)

    def newest(self, service: str) -> str:
        """The newer one of the service's route and its owner, which may have been removed."""
        both = self.routes[service], self.ownership.owners[service]
        return max(both, key=self.history.order.index)

    def baseline(self, version: str, service: str) -> Baseline:
        return self.ownership.baselines.get(version, {}).get(service, Baseline())

    def uri(self, version: str) -> str:
        known = self.versions.get(version)
        return uri_of(self.name, version) if known is None else known.uri

    def retained(self, version: str) -> set[str]:
        """The services that stay with this version, because the current one lacks them.

        Services that a release has dropped do not stay.
        """
        current = self.versions[self.current]
        programs = programs_of(self.versions[version])
        if self.history.is_older(version, self.current):
            programs = unreleased(programs, programs_of(current))
        lacking = set[str]().union(*programs) - current.services.keys()
        return {service for service in lacking if self.routes.get(service) == version}


def uri_of(application: str, version: str) -> str:
    """The address of a version whose workers use links."""
    return f"{CONNECTED}{application}/{quote(version, safe='')}"


def use_command(application: str, version: str) -> str:
    return shlex.join(("restatectl", "workers", "use", application, version))


def applications(schema: Schema) -> list[Application]:
    """All connected applications."""
    return schema.derived(_applications)


def _applications(schema: Schema) -> list[Application]:
    found: dict[str, dict[str, Deployment]] = {}
    for deployment in schema.deployments.values():
        name, version = names_of(deployment)
        if name and version:
            found.setdefault(name, {})[version] = deployment
    return [_application(schema, name, versions) for name, versions in found.items()]


def _application(schema: Schema, name: str, versions: Mapping[str, Deployment]) -> Application:
    current = max(versions.values(), key=_promotion)
    listed = _listed(current, ORDER_KEY)
    history = VersionHistory(
        (*(version for version in versions if version not in listed), *listed),
        {version: _promotion(one) for version, one in versions.items()},
        _listed(current, WITHDRAWN_KEY),
        PINNED_KEY in current.metadata,
    )
    routes = {
        service: version
        for version, deployment in versions.items()
        for service in deployment.services
        if schema.latest_deployment(service) is deployment
    }
    stored, last = from_metadata(current, OWNERSHIP_KEY, Ownership), history.order[-1]
    released = versions[last].services if last in versions else routes
    record = stored or Ownership(dict.fromkeys(released, last))
    owners = {
        one: _owner(history, record.owners.get(one), to, has_state=_has_state(versions[to], one))
        for one, to in routes.items()
    }
    ownership = Ownership(owners, record.baselines)
    return Application(name, versions, history, routes, ownership, stored is not None)


def kept_versions(schema: Schema) -> list[Deployment]:
    return [
        one.versions[name]
        for one in applications(schema)
        for name, baselines in one.ownership.baselines.items()
        if name in one.versions and any(baseline.is_kept for baseline in baselines.values())
    ]


def application_named(schema: Schema, name: str | None) -> Application | None:
    return next((one for one in applications(schema) if one.name == name), None)


def rollout_targets(version: Deployment) -> dict[str, int]:
    """The services still being rolled out, each with its number of workers at the release.

    Only calls of these services may overflow to the previous version.
    """
    return from_metadata(version, ROLLOUT_KEY, dict[str, int]) or {}


def has_same_source(old: Deployment, new: Deployment) -> bool:
    """Whether two versions have identical source trees."""
    digest = old.metadata.get(SOURCE_KEY)
    return old.id != new.id and digest is not None and digest == new.metadata.get(SOURCE_KEY)


def served_elsewhere(schema: Schema, version: Deployment) -> dict[str, str]:
    """Map each service of the version whose new calls go elsewhere to that deployment's id."""
    routes = ((name, schema.latest_deployment(name)) for name in sorted(version.services))
    return {name: to.id for name, to in routes if to is not None and to.id != version.id}


def names_of(deployment: Deployment | None) -> tuple[str | None, str | None]:
    """The application and the version, if workers have registered the deployment."""
    if deployment is None or not deployment.is_connected:
        return None, None
    return deployment.metadata.get(APPLICATION_KEY), deployment.metadata.get(VERSION_KEY)


def dropped_handlers(schema: Schema, version: Deployment) -> dict[str, str]:
    """The handlers that only this version still has, so that their accepted calls need it.

    Maps each name, such as `Order/run`, to the address of the release that lacks the handler.
    """
    application = application_named(schema, names_of(version)[0])
    if application is None:
        return {}
    current, dropped = application.versions[application.current], dict[str, str]()
    for name, service in version.services.items():
        latest = schema.latest_deployment(name)
        release = current if latest is None or latest is version else latest
        kept = release.services[name].handlers if name in release.services else ()
        for handler in service.handlers:
            if handler not in kept and schema.deployment_for(name, handler) is version:
                dropped[f"{name}/{handler}"] = release.uri
    return dropped


def unchecked_services(deployment: Deployment) -> set[str]:
    """The services whose open invocations must be checked before a worker gets their attempts."""
    return set(deployment.metadata.get(UNCHECKED_KEY, "").split())


def from_metadata(holder: Deployment | Handler, key: str, shape: type[_T]) -> _T | None:
    """Decode the JSON under a key. None if it is missing, or has another shape."""
    if key in holder.metadata:  # Callers ask for each handler, and an exception costs much more.
        with suppress(*UNDECODABLE):
            return msgspec.json.decode(holder.metadata[key], type=shape)
    return None


def with_metadata(deployment: Deployment, texts: Mapping[str, str]) -> Deployment:
    """The deployment with these entries in its metadata. An empty text removes its key."""
    metadata = {**deployment.metadata, **texts}
    return replace(deployment, metadata={key: text for key, text in metadata.items() if text})


def programs_of(version: Deployment) -> list[Program]:
    """The programs of a version, each a set of services that one kind of worker serves.

    Data of format 5 lacks them, so all services of such a version count as one program.
    """
    listed = listed_programs(version, PROGRAMS_KEY)
    rest = Program(version.services).difference(*listed)
    return [*listed, rest] if rest else listed


def listed_programs(version: Deployment, key: str) -> list[Program]:
    return [Program(text.split()) for text in _listed(version, key)]


def _owner(history: VersionHistory, stored: str | None, route: str, *, has_state: bool) -> str:
    """The owner of a service. A release owns a service with state only from its first attempt on
    (`releases.take`), and any other service at once. A fallback changes no owner.
    """
    if history.is_pinned or stored is None or stored not in history.order:
        return route
    return (min if has_state else max)(stored, route, key=history.order.index)


def _has_state(version: Deployment, service: str) -> bool:
    return version.services[service].type is not ServiceType.SERVICE


def _promotion(deployment: Deployment) -> int:
    return from_metadata(deployment, PROMOTION_KEY, int) or 0


def _listed(deployment: Deployment, key: str) -> tuple[str, ...]:
    return from_metadata(deployment, key, tuple[str, ...]) or ()
