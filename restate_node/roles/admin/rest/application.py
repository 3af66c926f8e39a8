"""The admin API over HTTP, an ASGI application: it routes each path to its handlers.

    /health /version /cluster-health                 rest.cluster
    /openapi                                         rest.paths
    /deployments …                                   rest.deployments
    /services …                                      rest.services
    /invocations …                                   rest.invocations
    /schedules …                                     rest.schedules
    /limits/rules /vqueues …                         rest.limits
    /query                                           the handler in `AdminSources`

Tools may put the version of the API that they use before a path: `/v3/deployments`. All supported
versions get the same responses.

Requests from foreign web pages are refused first (`rest.web_pages`).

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
from starlette.routing import Route

from restate_node.roles.admin.flow_control import FlowControl
from restate_node.roles.admin.registry import SchemaRegistry
from restate_node.roles.admin.rest.cluster import (
    ADMIN_API_VERSION_MAX,
    ADMIN_API_VERSION_MIN,
    About,
    ClusterPages,
)
from restate_node.roles.admin.rest.deployments import Deployments
from restate_node.roles.admin.rest.exchange import (
    ErrorAnswer,
    Handler,
    RequestRefused,
    answering,
    json_response,
)
from restate_node.roles.admin.rest.invocations import Controls, Invocations
from restate_node.roles.admin.rest.limits import LimitHandlers
from restate_node.roles.admin.rest.paths import AdminPath, describe, paths_of
from restate_node.roles.admin.rest.schedules import ScheduleRoutes
from restate_node.roles.admin.rest.services import Patches, ServiceHandlers
from restate_node.roles.admin.rest.web_pages import PageRule
from restate_node.roles.admin.schedules import ScheduleControl
from restate_node.roles.admin.sql.forms import ResultFormat, SqlQuery, SqlRows
from restate_node.runtime.asgi import Receive, Scope, Send
from restate_node.runtime.watch import Watch
from restate_node.types.execution.schema import HandlerDefaults
from restate_node.types.nodes import NodesConfiguration

_VERSIONED: Final = re.compile(r"/v([1-9])(/.*|$)")


@dataclass(frozen=True, slots=True, kw_only=True)
class AdminSources:
    """What the API shows and changes."""

    about: About
    defaults: HandlerDefaults
    nodes: Watch[NodesConfiguration]
    registry: SchemaRegistry
    patcher: Patches
    controls: Controls
    page_rule: PageRule
    flow: FlowControl | None = None
    query: Handler | None = None
    """Answers `POST /query`; None: this node serves no queries."""
    schedules: ScheduleControl | None = None
    no_room: Callable[[], str | None] = lambda: None
    """Why this node takes no new work; None while it does."""


class AdminApplication:
    """The application."""

    def __init__(self, sources: AdminSources) -> None:
        self._pages = _pages(sources)
        handlers: dict[str, dict[str, Handler]] = {}
        for page in self._pages:
            handlers.setdefault(page.path, {})[page.method] = answering(page.handler)
        routes = [_route(path, by_method) for path, by_method in handlers.items()]
        routes.append(Route("/openapi", self._openapi))
        self._version = sources.about.version
        self._page_rule = sources.page_rule
        self._starlette = Starlette(
            routes=routes, exception_handlers={HTTPException: _without_body}
        )

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        objection = self._page_rule.objection(scope.get("method", "GET"), scope.get("headers", ()))
        if objection is not None:
            refusal = json_response(403, ErrorAnswer(objection))
            await refusal(scope, receive, send)
            return
        found = _VERSIONED.fullmatch(scope.get("path", ""))
        if found is None:
            await self._starlette(scope, receive, send)
            return
        if not ADMIN_API_VERSION_MIN <= int(found[1]) <= ADMIN_API_VERSION_MAX:
            await _unsupported(int(found[1]))(scope, receive, send)
            return
        path = found[2] or "/"
        await self._starlette({**scope, "path": path, "raw_path": path.encode()}, receive, send)

    async def _openapi(self, _: Request) -> Response:
        return json_response(200, describe(self._pages, self._version))


def _route(path: str, handlers: Mapping[str, Handler]) -> Route:
    """One route for all methods of a path, so that a refusal lists all allowed methods."""

    async def answer(request: Request) -> Response:
        method = "GET" if request.method == "HEAD" else request.method
        return await handlers[method](request)

    return Route(path, answer, methods=[*handlers])


def _pages(sources: AdminSources) -> list[AdminPath]:
    cluster = ClusterPages(sources.about, sources.nodes, sources.no_room)
    deployments = Deployments(sources.registry, sources.defaults)
    services = ServiceHandlers(
        sources.registry, sources.patcher, sources.defaults, sources.about.ingress_endpoint
    )
    invocations = Invocations(sources.controls, sources.registry.watch)
    return [
        *paths_of(cluster),
        *paths_of(deployments),
        *paths_of(services),
        *invocations.paths(),
        *(paths_of(ScheduleRoutes(sources.schedules)) if sources.schedules else ()),
        *paths_of(LimitHandlers(sources.flow)),
        AdminPath(
            "POST",
            "/query",
            sources.query or _no_queries,
            "Run a query in SQL",
            name="query",
            body=SqlQuery,
            answers={200: SqlRows},
            binary_type=ResultFormat.ARROW.value,
        ),
        AdminPath("GET", "/subscriptions", cluster.no_subscriptions, "Use restate-ingest"),
        AdminPath("POST", "/subscriptions", cluster.no_kafka, "Use restate-ingest"),
        AdminPath("GET", "/subscriptions/{id}", cluster.no_kafka, "Use restate-ingest"),
        AdminPath("DELETE", "/subscriptions/{id}", cluster.no_kafka, "Use restate-ingest"),
        AdminPath("GET", "/kafka-clusters", cluster.no_kafka_clusters, "Use restate-ingest"),
        AdminPath("POST", "/kafka-clusters", cluster.no_kafka, "Use restate-ingest"),
        AdminPath("GET", "/kafka-clusters/{name}", cluster.no_kafka, "Use restate-ingest"),
        AdminPath("PATCH", "/kafka-clusters/{name}", cluster.no_kafka, "Use restate-ingest"),
        AdminPath("DELETE", "/kafka-clusters/{name}", cluster.no_kafka, "Use restate-ingest"),
    ]


async def _no_queries(_: Request) -> Response:
    raise RequestRefused(501, "queries are not served by this node")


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
