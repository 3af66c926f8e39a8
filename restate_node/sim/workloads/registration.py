"""Registers the services of a run, as an admin node does: by compare-and-swap of the schema.

There are two deployments, so that one can be unavailable while the other works.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Final

from restate_node.cluster.metadata.errors import MetadataError
from restate_node.sim.history.invocations import JOURNAL_KEPT_SECONDS
from restate_node.sim.load import WorkloadSpec
from restate_node.sim.workloads.workload import WorkloadContext, pause
from restate_node.sim.world import NodeIncarnation
from restate_node.types.cluster.metadata import MetadataKind
from restate_node.types.execution.hook_names import ON_FAILURE
from restate_node.types.execution.schema import (
    Deployment,
    Handler,
    HttpVersion,
    Overrides,
    ProtocolMode,
    RetryOverrides,
    Schema,
    Service,
)
from restate_node.types.execution.targets import ServiceType, TargetKind
from restate_node.types.ids import Version
from restate_node.types.options.choices import OnAttemptsExhausted
from restate_node.types.texts.textual_ids import IdKind, id_text
from restate_node.wire.metadata_keys import SCHEMA_KEY
from restate_node.wire.schema import decode_schema, encode_schema

OBJECTS: Final = "http://objects:9080"
PROGRAMS: Final = "http://programs:9080"
ADDRESSES: Final = (OBJECTS, PROGRAMS)
RELEASES: Final = {id_text(IdKind.DEPLOYMENT, n): f"http://release-{n}:9080" for n in (1, 2, 3)}
"""The deployments with the versions of the service in `migrations`."""
RETRY_SECONDS: Final = 0.5
ORDERS, ORDERS_DEPLOYMENT = "http://orders:9080", "dp_orders"
"""The address and the deployment of the services in `failing_workflows`."""
TRIPS: Final = "http://trips:9080"
"""The address of the service in `batch_operations`."""
FANS: Final = "http://fans:9080"
"""The address of the services in `fan_outs`."""
PAPERS: Final = "http://papers:9080"
"""The address of the services in `retries`."""
STORIES: Final = "http://stories:9080"
"""The address of the service in `streaming`."""
SHIFTS: Final = "http://shifts:9080"
"""The address of the service in `maintenance`."""
STORIES_KEPT_MS: Final = 4_000
TRIPS_KEPT_MS: Final = 600_000
"""The retention of trips. It exceeds a run, because a batch cannot follow a chain through a deleted
caller."""

EXCLUSIVE, SHARED = TargetKind.OBJECT_EXCLUSIVE, TargetKind.OBJECT_SHARED
PLAIN, RUN, BESIDE = TargetKind.SERVICE, TargetKind.WORKFLOW_RUN, TargetKind.WORKFLOW_SHARED

_OBJECTS: Final = {
    "Counter": {"add": EXCLUSIVE, "tokens": SHARED},
    "Register": {"set": EXCLUSIVE, "get": SHARED, "swap": EXCLUSIVE},
}
_PROGRAMS: Final = {
    "Program": {"run": PLAIN, "draw": PLAIN},
    "Resolver": {"resolve": PLAIN, "signal": PLAIN},
    "Signup": {"run": RUN, "confirm": BESIDE},
}
_ORDERS: Final = {"Order": {"run": RUN}, "Alerts": {"failed": EXCLUSIVE}}
_TRIPS: Final = {
    "Trip": {"buy": SHARED, "pay": SHARED, "plan": SHARED, "book": SHARED, "release": SHARED}
}
_FANS: Final = {"Fans": {"spread": PLAIN}, "Piece": {"locked": EXCLUSIVE, "limited": SHARED}}
_PAPERS: Final = {"Paper": {"run": RUN}, "Model": {"process": PLAIN}}
_RETRY: Final = RetryOverrides(
    initial_interval_ms=50,
    exponentiation_factor=2.0,
    interval_max_ms=500,
    on_attempts_max=OnAttemptsExhausted.PAUSE,
    attempts_max=10_000,
)
_OVERRIDES: Final = Overrides(
    journal_retention_ms=0, inactivity_timeout_ms=300, abort_timeout_ms=1_000, retry=_RETRY
)
"""The settings of all services. Journals are deleted soon, because a probe hashes all rows of a
store after each transaction."""


def schema(load: WorkloadSpec) -> Schema:
    """The schema with all services of the run."""
    overrides = replace(_OVERRIDES, enable_lazy_state=load.is_lazy)
    kept_ms = int(JOURNAL_KEPT_SECONDS * 1000) if load.meddling_probability else 0
    of_programs = replace(overrides, journal_retention_ms=kept_ms)
    objects, programs = load.versions
    deployments = [
        deployment_of("dp_objects", OBJECTS, objects, _OBJECTS, overrides),
        deployment_of("dp_programs", PROGRAMS, programs, _PROGRAMS, of_programs),
    ]
    if load.has_moves:
        release = {"Release": {"run": PLAIN}}
        deployments += [deployment_of(*at, programs, release, overrides) for at in RELEASES.items()]
    if load.has_failures:
        deployments.append(_orders())
    if load.has_batches:
        kept = replace(_OVERRIDES, journal_retention_ms=TRIPS_KEPT_MS)
        deployments.append(deployment_of("dp_trips", TRIPS, programs, _TRIPS, kept))
    if load.has_fan_outs:
        deployments.append(deployment_of("dp_fans", FANS, 7, _FANS))
    if load.has_retries:
        kept = replace(_OVERRIDES, journal_retention_ms=TRIPS_KEPT_MS)
        deployments.append(deployment_of("dp_papers", PAPERS, programs, _PAPERS, kept))
    if load.has_streams:
        kept, story = replace(_OVERRIDES, idempotency_retention_ms=STORIES_KEPT_MS), {"tell": PLAIN}
        deployments.append(deployment_of("dp_stories", STORIES, programs, {"Story": story}, kept))
    if load.has_maintenance:
        deployments.append(_shifts(programs))
    return Schema(Version(1), {deployment.id: deployment for deployment in deployments})


def _shifts(version_max: int) -> Deployment:
    """The deployment of planned maintenance. A race has one attempt, and the default timeouts."""
    once = RetryOverrides(attempts_max=1, on_attempts_max=OnAttemptsExhausted.KILL)
    overrides = Overrides(journal_retention_ms=0, retry=once)
    race = _service("Race", {"hedge": EXCLUSIVE, "timeout": EXCLUSIVE}, overrides)
    shift = {"Shift": {"work": EXCLUSIVE, "judge": EXCLUSIVE}}
    plain = deployment_of("dp_shifts", SHIFTS, version_max, shift)
    return replace(plain, services={**plain.services, "Race": race})


def _orders() -> Deployment:
    """The deployment of the orders.

    Both services name the hook, and keep their journals long enough for a restart.
    """
    overrides = replace(_OVERRIDES, journal_retention_ms=int(JOURNAL_KEPT_SECONDS * 1000))
    plain, hook = deployment_of(ORDERS_DEPLOYMENT, ORDERS, 7, _ORDERS, overrides), "Alerts/failed"
    hooked = {n: replace(one, metadata={ON_FAILURE: hook}) for n, one in plain.services.items()}
    return replace(plain, services=hooked)


def deployment_of(
    name: str,
    uri: str,
    version_max: int,
    services: dict[str, dict[str, TargetKind]],
    overrides: Overrides = _OVERRIDES,
) -> Deployment:
    """A deployment with these services, each with the kinds of its handlers."""
    return Deployment(
        id=name,
        uri=uri,
        mode=ProtocolMode.BIDIRECTIONAL,
        http_version=HttpVersion.HTTP_2,
        protocol_version_min=5,
        protocol_version_max=version_max,
        services={
            service: _service(service, kinds, overrides) for service, kinds in services.items()
        },
    )


def _service(name: str, kinds: dict[str, TargetKind], overrides: Overrides) -> Service:
    handlers = {handler: Handler(name=handler, kind=kind) for handler, kind in kinds.items()}
    kind: ServiceType = next(iter(kinds.values())).service_type
    return Service(name=name, type=kind, handlers=handlers, overrides=overrides)


async def run(life: NodeIncarnation, stage: WorkloadContext) -> None:
    """Try until this or another client has registered the services."""
    load = stage.load
    assert load is not None, "registration needs a load"

    def edit(blob: bytes | None) -> bytes | None:
        known = Schema(Version(0)) if blob is None else decode_schema(blob)
        return None if known.deployments else encode_schema(schema(load))

    while stage.writing and not life.node.cache.schema.value.deployments:
        try:
            blob = await life.node.client.update(SCHEMA_KEY, edit)
            if blob is not None:
                life.node.cache.install_blob(MetadataKind.SCHEMA, blob)
        except MetadataError:
            pass
        await pause(life.rng, RETRY_SECONDS)
