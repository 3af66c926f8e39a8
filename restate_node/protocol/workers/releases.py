"""Registers the versions of connected applications, and decides who may serve a service.

    application shop ─┬ connect://shop/4f2a   revision 1
                      └ connect://shop/9c01   revision 2    current: new calls go here

Each version is an ordinary deployment, whose metadata names application and version. The current
one also lists all versions in the order of their first registration. So a worker of a version that
was removed long ago is still known as old, and takes no new calls.

Driven by `node.linking` and `roles.admin.releases`.
"""

from __future__ import annotations

import json
from collections.abc import Iterator, Mapping, Sequence, Set
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Final
from urllib.parse import quote

from restate_node.protocol import schema_registration
from restate_node.protocol.schema_differences import differences
from restate_node.protocol.schema_registration import RefusalKind, Registered, RegistrationRefusal
from restate_node.types.execution.schema import CONNECTED, Deployment, Schema, Service
from restate_node.types.workers.embedding import APPLICATION_URI

APPLICATION_KEY: Final = "restate-node.application"
VERSION_KEY: Final = "restate-node.version"
PROMOTION_KEY: Final = "restate-node.promotion"
"""A number. The version with the highest is current."""
ORDER_KEY: Final = "restate-node.versions"
"""A list in JSON, oldest first."""
OVERRULED_KEY: Final = "restate-node.overruled"
"""Such a list of the later releases from which an operator has gone back."""
UNCHECKED_KEY: Final = "restate-node.unchecked"
"""The services, between spaces, whose open invocations began with other code."""
REMEMBERED_MAX: Final = 100
"""A version from before so many others counts as new, once it is removed."""


@dataclass(frozen=True, slots=True)
class Applicant:
    """A worker that wants to serve."""

    application: str
    version: str
    granted: frozenset[str] = frozenset()
    """The services that its token names. It may take these from a deployment with an address."""


@dataclass(frozen=True, slots=True)
class Application:
    """The registered versions of one application."""

    name: str
    versions: Mapping[str, Deployment]
    current: str
    order: tuple[str, ...]
    """Oldest first, with versions that were removed."""
    homes: Mapping[str, str]
    """The version that gets the new calls of each service, unless another deployment does."""
    overruled: tuple[str, ...]
    """Later releases that count as old, because an operator has gone back."""

    @property
    def promotion(self) -> int:
        return promotion_of(self.versions[self.current])

    @property
    def services(self) -> list[str]:
        """Those of all versions."""
        return sorted({name for version in self.versions.values() for name in version.services})

    def is_older(self, version: str, than: str) -> bool:
        return self.order.index(version) < self.order.index(than)


def uri_of(application: str, version: str) -> str:
    """The address of a version whose workers use links."""
    return f"{CONNECTED}{application}/{quote(version, safe='')}"


def applications(schema: Schema) -> Iterator[Application]:
    """All connected applications."""
    found: dict[str, dict[str, Deployment]] = {}
    for deployment in schema.deployments.values():
        metadata = deployment.metadata
        if deployment.is_connected and APPLICATION_KEY in metadata and VERSION_KEY in metadata:
            found.setdefault(metadata[APPLICATION_KEY], {})[metadata[VERSION_KEY]] = deployment
    for name, versions in found.items():
        current = max(versions.values(), key=promotion_of)
        listed = _listed(current, ORDER_KEY)
        unlisted = [version for version in versions if version not in listed]
        homes = {
            service: version
            for version, deployment in versions.items()
            for service in deployment.services
            if schema.latest_deployment(service) is deployment
        }
        order, overruled = (*unlisted, *listed), _listed(current, OVERRULED_KEY)
        yield Application(name, versions, current.metadata[VERSION_KEY], order, homes, overruled)


def application_named(schema: Schema, name: str) -> Application | None:
    return next((one for one in applications(schema) if one.name == name), None)


def admit(
    schema: Schema, found: Deployment, applicant: Applicant, *, served: Set[str]
) -> Registered | RegistrationRefusal:
    """Register what a worker serves. Only a new version becomes current. `served` has the services
    of the other connected workers of this version.
    """
    application = application_named(schema, applicant.application)
    known = application and application.versions.get(applicant.version)
    if (refusal := _why_not_its_own(schema, found, known, applicant)) is not None:
        return refusal
    if known is not None:
        assert application is not None
        return _updated(schema, application, known, found, served)
    names = {APPLICATION_KEY: applicant.application, VERSION_KEY: applicant.version}
    found = replace(found, metadata=names)
    if application is not None and applicant.version in application.order:
        return _stored(schema, found, found.services, is_current=False)
    if application is None and (embedded := _embedded_with(schema, found)) is not None:
        # It keeps its id and its other services, so that its open invocations go on.
        found = replace(found, id=embedded.id, services={**embedded.services, **found.services})
        found = _with_unchecked(found, set(embedded.services))
    order = (*(application.order if application else ()), applicant.version)
    return _promoted(schema, application, found, order, ())


def promote(
    schema: Schema,
    application: Application,
    version: str,
    *,
    as_newest: bool,
    staying: Set[str] = frozenset(),
) -> Registered | RegistrationRefusal:
    """Send new calls to a registered version, except those of the `staying` services. With
    `as_newest`, it also moves to the end of the order, so that the other versions count as old.
    """
    order, overruled = application.order, application.overruled
    if as_newest:
        later = () if version in overruled else order[order.index(version) + 1 :]
        overruled = tuple(one for one in order if one != version and one in (*overruled, *later))
        order = (*(other for other in order if other != version), version)
    if (version, order) == (application.current, application.order):
        return Registered(schema, application.versions[version], is_new=False)
    return _promoted(schema, application, application.versions[version], order, overruled, staying)


def rehome(schema: Schema, version: Deployment, service: str) -> Registered | RegistrationRefusal:
    """Send the new calls of one service to a registered version that has it."""
    return _stored(schema, version, {service: version.services[service]}, is_current=True)


def use(
    schema: Schema, name: str, version: str, served: Mapping[str, Set[str]]
) -> Registered | RegistrationRefusal:
    """An operator's choice of the current version. `served` has the services with workers at each
    address. One that has a worker where it is, and none in this version, stays until it has.
    """
    application = application_named(schema, name)
    if application is None or version not in application.versions:
        text = f"{uri_of(name, version)} is not registered: start one of its workers first"
        return RegistrationRefusal(RefusalKind.NOT_FOUND, text)
    attended = [one for one, known in application.versions.items() if served.get(known.uri)]
    if attended and version not in attended:
        text = (
            f"{application.versions[version].uri} has no worker, so new calls would return to "
            f"{attended[-1]}: start one first"
        )
        return RegistrationRefusal(RefusalKind.CONFLICT, text)
    staying = {
        service
        for service, home in application.homes.items()
        if service in served.get(application.versions[home].uri, ())
        and service not in served.get(application.versions[version].uri, ())
    }
    return promote(schema, application, version, as_newest=True, staying=staying)


def served_elsewhere(schema: Schema, version: Deployment) -> dict[str, str]:
    """Its services whose new calls go to another deployment, each with the id of that."""
    homes = ((name, schema.latest_deployment(name)) for name in sorted(version.services))
    return {name: home.id for name, home in homes if home is not None and home.id != version.id}


def names_of(deployment: Deployment | None) -> tuple[str | None, str | None]:
    """The application and the version, if workers have registered the deployment."""
    if deployment is None or not deployment.is_connected:
        return None, None
    return deployment.metadata.get(APPLICATION_KEY), deployment.metadata.get(VERSION_KEY)


def dropped_handlers(schema: Schema, version: Deployment) -> dict[str, str]:
    """The handlers whose accepted calls need this version, as `Order/run`, each with the address of
    the release that lacks it.
    """
    application = application_named(schema, names_of(version)[0] or "")
    if application is None:
        return {}
    current, dropped = application.versions[application.current], dict[str, str]()
    for name, service in version.services.items():
        latest = schema.latest_deployment(name)
        release = current if latest is None or latest is version else latest
        kept = release.services[name].handlers if name in release.services else ()
        for handler in service.handlers:
            if handler not in kept and schema.home_of(name, handler) is version:
                dropped[f"{name}/{handler}"] = release.uri
    return dropped


def unchecked_services(deployment: Deployment) -> set[str]:
    """Those whose open invocations must be checked before a worker gets their attempts."""
    return set(deployment.metadata.get(UNCHECKED_KEY, "").split())


def checked(schema: Schema, deployment: Deployment, services: Set[str]) -> Registered:
    """Note that the open invocations of these services were checked."""
    known = schema.deployment(deployment.id)
    if known is None or unchecked_services(known).isdisjoint(services):
        return Registered(schema, known or deployment, is_new=False)
    known = _with_unchecked(known, unchecked_services(known) - services)
    return Registered(schema_registration.with_deployment(schema, known), known, is_new=False)


def _with_unchecked(deployment: Deployment, services: Set[str]) -> Deployment:
    metadata = {**deployment.metadata, UNCHECKED_KEY: " ".join(sorted(services))}
    return replace(deployment, metadata={key: text for key, text in metadata.items() if text})


def _promoted(
    schema: Schema,
    application: Application | None,
    deployment: Deployment,
    order: Sequence[str],
    overruled: Sequence[str],
    staying: Set[str] = frozenset(),
) -> Registered | RegistrationRefusal:
    metadata = {
        **deployment.metadata,
        PROMOTION_KEY: str(1 if application is None else application.promotion + 1),
        ORDER_KEY: json.dumps(order[-REMEMBERED_MAX:]),
        OVERRULED_KEY: json.dumps(overruled[-REMEMBERED_MAX:]),
    }
    if application is not None:
        former = application.versions[application.current]
        kept = {
            key: value
            for key, value in former.metadata.items()
            if key not in (ORDER_KEY, OVERRULED_KEY)
        }
        deployments = {**schema.deployments, former.id: replace(former, metadata=kept)}
        schema = replace(schema, deployments=deployments)
    promoted = replace(deployment, metadata=metadata)
    moving = {name: one for name, one in promoted.services.items() if name not in staying}
    return _stored(schema, promoted, moving, is_current=True)


def _updated(
    schema: Schema,
    application: Application,
    known: Deployment,
    found: Deployment,
    served: Set[str],
) -> Registered | RegistrationRefusal:
    """Workers of one version may serve different services, but not one service differently. If one
    changes while it has no worker, the code has changed: all without a worker need a check.
    """
    changed = {
        name: service
        for name, service in found.services.items()
        if differences(_only(known, name), _only(found, name))
    }
    if not changed:
        return Registered(schema, known, is_new=False)
    for name, service in changed.items():
        before = known.services.get(name)
        if name in served and before is not None and _shape(before) != _shape(service):
            text = (
                f"other workers serve {known.uri} with other handlers in {name}: "
                "give the changed code a version of its own"
            )
            return RegistrationRefusal(RefusalKind.BUSY, text)
    merged = replace(found, id=known.id, metadata=known.metadata, services=known.services)
    merged = replace(merged, created_at_ms=known.created_at_ms)
    if not (unserved := known.services.keys() - served).isdisjoint(changed):
        merged = _with_unchecked(merged, unchecked_services(known) | unserved)
    is_current = known is application.versions[application.current]
    return _stored(schema, merged, changed, is_current=is_current)


def _stored(
    schema: Schema, deployment: Deployment, services: Mapping[str, Service], *, is_current: bool
) -> Registered | RegistrationRefusal:
    """Store the deployment with new revisions of these services: above the latest, or below."""
    refusal = schema_registration.objection(schema, replace(deployment, services=services))
    if refusal is not None:
        return refusal
    revised = dict(deployment.services)
    for name, service in services.items():
        latest = schema.service(name)
        is_above = is_current and not _has_lost(schema, deployment, name)
        revision = 1 if latest is None else latest.revision + (1 if is_above else -1)
        revised[name] = replace(service, revision=revision)
    deployment = replace(deployment, services=revised)
    is_new = deployment.id not in schema.deployments
    return Registered(schema_registration.with_deployment(schema, deployment), deployment, is_new)


def _has_lost(schema: Schema, version: Deployment, service: str) -> bool:
    """Whether a deployment outside the application has taken a service from a registered version.
    Only a new version may take it back, because only then its token is asked.
    """
    known = schema.deployment(version.id)
    if known is None or service not in known.services:
        return False
    return names_of(known)[0] not in (None, names_of(schema.latest_deployment(service))[0])


def _why_not_its_own(
    schema: Schema, found: Deployment, known: Deployment | None, applicant: Applicant
) -> RegistrationRefusal | None:
    if known is not None and known.uri != found.uri:  # A link and a tunnel have chosen one name.
        text = f"the version {applicant.version} is {known.uri}: choose another name"
        return RegistrationRefusal(RefusalKind.CONFLICT, text)
    for other in schema.deployments.values():
        owner = other.metadata.get(APPLICATION_KEY, applicant.application)
        if other.uri == found.uri and owner != applicant.application:
            text = f"{found.uri} belongs to the application {owner}: choose another name"
            return RegistrationRefusal(RefusalKind.CONFLICT, text)
    for name in found.services.keys() - (known.services if known else ()):
        if (other := schema.latest_deployment(name)) is None or other.uri == APPLICATION_URI:
            continue
        owner = other.metadata.get(APPLICATION_KEY)
        if owner is None and name not in applicant.granted:
            text = (
                f"the service {name} belongs to the deployment {other.id}: to take it over, use a "
                f"token with the role serve:{applicant.application}/{name}, or remove that "
                "deployment"
            )
            return RegistrationRefusal(RefusalKind.CONFLICT, text)
        if owner not in (None, applicant.application):
            text = (
                f"the service {name} belongs to the application {owner}: connect with that name, "
                "or rename the service"
            )
            return RegistrationRefusal(RefusalKind.CONFLICT, text)
    return None


def _embedded_with(schema: Schema, found: Deployment) -> Deployment | None:
    """The deployment of an embedded node, if the worker has one of its services."""
    embedded = schema_registration.deployment_at(schema, APPLICATION_URI)
    return embedded if embedded and embedded.services.keys() & found.services.keys() else None


def _only(deployment: Deployment, service: str) -> Deployment:
    found = deployment.services.get(service)
    return replace(deployment, services={} if found is None else {service: found})


def _shape(service: Service) -> object:
    return service.type, {name: handler.kind for name, handler in service.handlers.items()}


def promotion_of(deployment: Deployment) -> int:
    """It grows each time that the version is made current or newest."""
    with suppress(KeyError, ValueError):
        return int(deployment.metadata[PROMOTION_KEY])
    return 0


def _listed(deployment: Deployment, key: str) -> tuple[str, ...]:
    with suppress(KeyError, ValueError, TypeError):
        return tuple(str(version) for version in json.loads(deployment.metadata[key]))
    return ()
