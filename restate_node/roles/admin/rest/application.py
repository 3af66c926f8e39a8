"""The admin API over HTTP, an ASGI application: it routes each path to its handlers.

    /health /version /signing-key /cluster-health    rest.cluster
    /openapi                                         rest.routes
    /deployments …                                   rest.deployments
    /deployments/check …                             rest.replays
    /services …                                      rest.services
    /invocations …                                   rest.invocations, rest.invocation_listing
    /invocations/{id}/retry                          rest.retries
    /internal/batches …                              rest.batch_routes
    /internal/import …                               rest.imports
    /schedules …                                     rest.schedules
    /workers …                                       rest.workers
    /limits/rules /vqueues …                         rest.limits
    /internal/services/…/serdes …                    rest.previews
    /query                                           the handler in `AdminContext`

Tools may put the version of the API that they use before a path: `/v3/deployments`. All supported
versions get the same responses.

Requests from foreign web pages are refused first (`rest.csrf`). Each path declares the role
that it needs, and `rest.authorization` checks it.

Errors have a JSON body `{"message": …, "restate_code": …}`; an unknown path is a 404 without one.
Everything that a client sends is bounded before it is read.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Final

from starlette.applications import Starlette
from starlette.exceptions import HTTPException
from starlette.requests import Request
from starlette.responses import PlainTextResponse, Response
from starlette.routing import Match, Route

from restate_node.access.auth_middleware import Authenticator
from restate_node.roles.admin.flow_control import FlowControl
from restate_node.roles.admin.invocation_control import InvocationControl
from restate_node.roles.admin.invocation_list import InvocationList
from restate_node.roles.admin.registry import SchemaRegistry
from restate_node.roles.admin.rest.authorization import closed, forbidden, guarded
from restate_node.roles.admin.rest.batch_routes import BatchRoutes
from restate_node.roles.admin.rest.cluster import (
    ADMIN_API_VERSION_MAX,
    ADMIN_API_VERSION_MIN,
    ClusterRoutes,
    ServerInfo,
)
from restate_node.roles.admin.rest.csrf import OriginPolicy
from restate_node.roles.admin.rest.deployments import DeploymentRoutes
from restate_node.roles.admin.rest.imports import ImportRoutes
from restate_node.roles.admin.rest.invocation_listing import InvocationListRoute
from restate_node.roles.admin.rest.invocations import InvocationRoutes
from restate_node.roles.admin.rest.json_bodies import (
    Handler,
    json_response,
)
from restate_node.roles.admin.rest.limits import LimitHandlers
from restate_node.roles.admin.rest.previews import PreviewRoutes
from restate_node.roles.admin.rest.replays import ReplayRoutes
from restate_node.roles.admin.rest.retries import RetryRoutes
from restate_node.roles.admin.rest.routes import AdminRoute, describe, paths_of
from restate_node.roles.admin.rest.schedules import ScheduleRoutes
from restate_node.roles.admin.rest.services import ServiceHandlers, StatePatchSender
from restate_node.roles.admin.rest.signals import SignalRoutes
from restate_node.roles.admin.rest.workers import WorkerRoutes
from restate_node.roles.admin.schedules import ScheduleControl
from restate_node.roles.admin.sql.result_types import ResultFormat, SqlQuery, SqlRows
from restate_node.runtime.asgi import Receive, Scope, Send
from restate_node.runtime.services import ServiceTransport
from restate_node.runtime.watch import Watch
from restate_node.types.cluster.access import AccessRole
from restate_node.types.execution.schema import HandlerDefaults
from restate_node.types.nodes import NodesConfiguration
from restate_node.types.options.choices import AuthMode

_VERSIONED: Final = re.compile(r"/v([1-9])(/.*|$)")


@dataclass(frozen=True, slots=True, kw_only=True)
class AdminContext:
    """The dependencies of the admin API's routes."""

    about: ServerInfo
    defaults: Watch[HandlerDefaults]
    authenticator: Authenticator
    nodes: Watch[NodesConfiguration]
    registry: SchemaRegistry
    services: ServiceTransport
    patcher: StatePatchSender
    controls: InvocationControl
    origin_policy: OriginPolicy
    flow: FlowControl
    query: Handler
    """Answers `POST /query`."""
    schedules: ScheduleControl | None = None
    replays: ReplayRoutes | None = None
    signals: SignalRoutes | None = None
    listed: InvocationList | None = None
    batches: BatchRoutes | None = None
    retries: RetryRoutes | None = None
    workers: WorkerRoutes | None = None
    imports: ImportRoutes | None = None
    no_room: Callable[[], str | None] = lambda: None
    """Why this node takes no new work; None while it does."""


class AdminApplication:
    """The ASGI application of the admin API."""

    def __init__(self, sources: AdminContext) -> None:
        description = AdminRoute("GET", "/openapi", self._openapi, "Describe", role=AccessRole.READ)
        self.paths = [*_pages(sources), description]
        handlers: dict[str, dict[str, Handler]] = {}
        for page in self.paths:
            handlers.setdefault(page.path, {})[page.method] = guarded(page, sources.authenticator)
        routes = [_route(path, by_method) for path, by_method in handlers.items()]
        self._authenticator = sources.authenticator
        self._version = sources.about.version
        self._origin_policy = sources.origin_policy
        self._starlette = Starlette(
            routes=routes, exception_handlers={HTTPException: _without_body}
        )

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        found = _VERSIONED.fullmatch(scope.get("path", ""))
        objection = self._origin_policy.objection(
            scope.get("method", "GET"), scope.get("headers", ())
        )
        if objection is not None:
            answer = forbidden(self._authenticator, scope, objection)
        elif found and not ADMIN_API_VERSION_MIN <= int(found[1]) <= ADMIN_API_VERSION_MAX:
            answer = closed(self._authenticator, scope) or _unsupported(int(found[1]))
        else:
            if found is not None:
                path = found[2] or "/"
                scope = {**scope, "path": path, "raw_path": path.encode()}
            answer = self._refusal_if_unknown(scope) or self._starlette
        await answer(scope, receive, send)

    def _refusal_if_unknown(self, scope: Scope) -> Response | None:
        routes = () if self._authenticator.mode is AuthMode.OFF else self._starlette.routes
        if not routes or any(route.matches(scope)[0] is Match.FULL for route in routes):
            return None
        return closed(self._authenticator, scope)

    async def _openapi(self, _: Request) -> Response:
        return json_response(200, describe(self.paths, self._version))


def _route(path: str, handlers: Mapping[str, Handler]) -> Route:
    """One route for all methods of a path, so that a refusal lists all allowed methods."""

    async def answer(request: Request) -> Response:
        method = "GET" if request.method == "HEAD" else request.method
        return await handlers[method](request)

    return Route(path, answer, methods=[*handlers])


def _pages(sources: AdminContext) -> list[AdminRoute]:
    cluster = ClusterRoutes(sources.about, sources.nodes, sources.no_room)
    deployments = DeploymentRoutes(sources.registry, sources.defaults)
    services = ServiceHandlers(
        sources.registry, sources.patcher, sources.defaults, sources.about.ingress_endpoint
    )
    schedules = sources.schedules and ScheduleRoutes(sources.schedules, sources.registry)
    invocations = InvocationRoutes(sources.controls, sources.registry.watch)
    return [
        *paths_of(cluster),
        *(paths_of(sources.replays) if sources.replays else ()),
        *paths_of(deployments),
        *paths_of(services),
        *(paths_of(InvocationListRoute(sources.listed)) if sources.listed else ()),
        *(sources.retries.paths() if sources.retries else ()),
        *invocations.paths(),
        *(paths_of(sources.signals) if sources.signals else ()),
        *(sources.batches.paths() if sources.batches else ()),
        *(schedules.paths() if schedules else ()),
        *(paths_of(sources.workers) if sources.workers else ()),
        *(sources.imports.paths() if sources.imports else ()),
        *paths_of(LimitHandlers(sources.flow, sources.registry)),
        *PreviewRoutes(sources.registry.watch, sources.services).paths(),
        AdminRoute(
            "POST",
            "/query",
            sources.query,
            "Run a query in SQL",
            role=AccessRole.READ,
            name="query",
            body=SqlQuery,
            answers={200: SqlRows},
            binary_type=ResultFormat.ARROW.value,
        ),
        _of_kafka("GET", "/subscriptions", cluster.no_subscriptions),
        _of_kafka("POST", "/subscriptions", cluster.no_kafka),
        _of_kafka("GET", "/subscriptions/{id}", cluster.no_kafka),
        _of_kafka("DELETE", "/subscriptions/{id}", cluster.no_kafka),
        _of_kafka("GET", "/kafka-clusters", cluster.no_kafka_clusters),
        _of_kafka("POST", "/kafka-clusters", cluster.no_kafka),
        _of_kafka("GET", "/kafka-clusters/{name}", cluster.no_kafka),
        _of_kafka("PATCH", "/kafka-clusters/{name}", cluster.no_kafka),
        _of_kafka("DELETE", "/kafka-clusters/{name}", cluster.no_kafka),
    ]


def _of_kafka(method: str, path: str, handler: Handler) -> AdminRoute:
    role = AccessRole.READ if method == "GET" else AccessRole.ADMIN
    return AdminRoute(method, path, handler, "Use restate-ingest", role=role)


def _unsupported(version: int) -> Response:
    return PlainTextResponse(
        f"Unsupported Admin API version V{version}. This server supports versions between "
        f"V{ADMIN_API_VERSION_MIN} and V{ADMIN_API_VERSION_MAX}.",
        400 if version < ADMIN_API_VERSION_MIN else 404,
    )


async def _without_body(_: Request, error: Exception) -> Response:
    status = error.status_code if isinstance(error, HTTPException) else 500
    headers = error.headers if isinstance(error, HTTPException) else None
    return Response(status_code=status, headers=headers)
