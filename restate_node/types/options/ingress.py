"""The table `[ingress]`: the port for calls, and its stream for records."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Annotated

from restate_node.types.messages.ingestion import FIRST_WINDOW_BYTES
from restate_node.types.options.auth import PORT_AUTH_MODE
from restate_node.types.options.choices import AuthMode, ListenMode, TlsMode
from restate_node.types.options.networking import MESSAGE_LIMIT_KEY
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
    MEBIBYTE,
    MINUTE_MS,
    SECOND_MS,
    ValueKind,
    choice,
    count,
    duration,
    flag,
    of_kind,
    reloaded,
    size,
    table,
    text,
)
from restate_node.types.options.tls import PORT_MODE


@dataclass(frozen=True, slots=True, kw_only=True)
class IngestionOptions:
    """The gRPC stream for records."""

    disable: Annotated[bool, flag("Answer all streams with UNIMPLEMENTED.")] = False
    window_bytes_max: Annotated[
        int,
        size("Unacknowledged bytes of one stream.", "max-window-size", minimum=FIRST_WINDOW_BYTES),
    ] = 128 * 1024
    streams_max: Annotated[
        int, count("Streams at a time on this node.", "max-concurrent-streams", minimum=1)
    ] = 1000


@dataclass(frozen=True, slots=True, kw_only=True)
class IngressOptions:
    """Where clients call services."""

    listen_mode: Annotated[ListenMode | None, choice(LISTEN_MODE, ListenMode)] = None
    bind_ip: Annotated[str | None, text(BIND_IP)] = None
    bind_port: Annotated[int, count("Port to listen on.", maximum=PORT_MAX)] = 8080
    bind_address: Annotated[str | None, of_kind(ValueKind.ADDRESS, BIND_ADDRESS)] = None
    advertised_host: Annotated[str | None, text(ADVERTISED_HOST)] = None
    advertised_address: Annotated[
        str | None, of_kind(ValueKind.URL, "Where clients reach it. Unset: made from bind-address.")
    ] = None
    tls_mode: Annotated[TlsMode | None, choice(PORT_MODE, TlsMode)] = None
    auth_mode: Annotated[AuthMode | None, reloaded(choice(PORT_AUTH_MODE, AuthMode))] = None
    allowed_hosts: Annotated[
        tuple[str, ...],
        reloaded(
            of_kind(
                ValueKind.TEXTS,
                "Host names of web pages that may call without a token, and further names of this "
                "port, such as a proxy's. * stands for any text.",
            )
        ),
    ] = ()
    keep_alive_timeout_ms: Annotated[int, duration(KEEP_ALIVE)] = 15 * MINUTE_MS
    concurrent_api_requests_limit: Annotated[int, reloaded(count(REQUESTS, minimum=1))] = 8192
    ping_interval_ms: Annotated[
        int, duration("Pause between two pings to a client of HTTP/2.", "http2-keep-alive-interval")
    ] = 40 * SECOND_MS
    ping_timeout_ms: Annotated[
        int,
        duration("A ping unanswered this long ends the connection.", "http2-keep-alive-timeout"),
    ] = 20 * SECOND_MS
    http2_max_concurrent_streams: Annotated[
        int, count("Requests at a time on one connection of HTTP/2.", minimum=1)
    ] = 1000
    request_size_limit_bytes: Annotated[
        int, reloaded(size("Largest request body.", follows=MESSAGE_LIMIT_KEY))
    ] = 32 * MEBIBYTE
    ingestion_api: Annotated[IngestionOptions, reloaded(table("Streams of records."))] = field(
        default_factory=IngestionOptions
    )
