"""The table `[admin]`: the admin API and the cluster controller."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Annotated

from restate_node.types.options.auth import PORT_AUTH_MODE
from restate_node.types.options.choices import AuthMode, ListenMode, TlsMode
from restate_node.types.options.ports import (
    ADVERTISED_HOST,
    BIND_ADDRESS,
    BIND_IP,
    KEEP_ALIVE,
    LISTEN_MODE,
    PORT_MAX,
    REQUESTS,
)
from restate_node.types.options.settings import (
    MINUTE_MS,
    ValueKind,
    choice,
    count,
    duration,
    flag,
    of_kind,
    reloaded,
    table,
    text,
)
from restate_node.types.options.throttling import ThrottlingOptions
from restate_node.types.options.tls import PORT_MODE


@dataclass(frozen=True, slots=True, kw_only=True)
class QueryEngineOptions:
    """SQL queries."""

    rate_limiting: Annotated[
        ThrottlingOptions, table("Requests to POST /query of this node. Further ones get 429.")
    ] = field(default_factory=ThrottlingOptions)


@dataclass(frozen=True, slots=True, kw_only=True)
class AdminOptions:
    """The admin API and the cluster controller."""

    listen_mode: Annotated[ListenMode | None, choice(LISTEN_MODE, ListenMode)] = None
    bind_ip: Annotated[str | None, text(BIND_IP)] = None
    bind_port: Annotated[int, count("Port to listen on.", maximum=PORT_MAX)] = 9070
    bind_address: Annotated[str | None, of_kind(ValueKind.ADDRESS, BIND_ADDRESS)] = None
    advertised_host: Annotated[str | None, text(ADVERTISED_HOST)] = None
    advertised_address: Annotated[
        str | None, of_kind(ValueKind.URL, "Where users reach it. Unset: made from bind-address.")
    ] = None
    tls_mode: Annotated[TlsMode | None, choice(PORT_MODE, TlsMode)] = None
    auth_mode: Annotated[AuthMode | None, reloaded(choice(PORT_AUTH_MODE, AuthMode))] = None
    keep_alive_timeout_ms: Annotated[int, duration(KEEP_ALIVE)] = 15 * MINUTE_MS
    concurrent_api_requests_limit: Annotated[int, reloaded(count(REQUESTS, minimum=1))] = 8192
    allowed_hosts: Annotated[
        tuple[str, ...],
        reloaded(
            of_kind(
                ValueKind.TEXTS,
                "Further host names of this API, such as a proxy's, and of web pages that may use "
                "it. * stands for any text.",
            )
        ),
    ] = ()
    heartbeat_interval_ms: Annotated[
        int, duration("Pause between two collections of every node's state.")
    ] = 1500
    disable_cluster_controller: Annotated[
        bool, flag("Serve the API, but never steer the cluster from this node.")
    ] = False
    disable_web_ui: Annotated[bool, flag("Serve no web UI at /ui.")] = False
    web_ui_read_only: Annotated[bool, flag("The web UI shows everything, and changes nothing.")] = (
        False
    )
    deployment_routing_headers: Annotated[
        tuple[str, ...],
        of_kind(
            ValueKind.TEXTS, "One address with other values of these headers is another deployment."
        ),
    ] = ()
    query_engine: Annotated[QueryEngineOptions, table("SQL queries.")] = field(
        default_factory=QueryEngineOptions
    )
