"""The table `[worker.invoker]`: calls to the services of users."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Annotated

from restate_node.types.options.networking import MESSAGE_LIMIT_KEY
from restate_node.types.options.settings import (
    MEBIBYTE,
    MINUTE_MS,
    SECOND_MS,
    ValueKind,
    count,
    duration,
    flag,
    of_kind,
    ratio,
    reloaded,
    size,
    table,
    text,
)
from restate_node.types.options.throttling import ThrottlingOptions


@dataclass(frozen=True, slots=True, kw_only=True)
class InvokerOptions:
    """Calls to the services of users."""

    inactivity_timeout_ms: Annotated[
        int | None,
        reloaded(
            duration(
                "A silent invocation is asked to suspend after this time. 0s: at once. Unset: 1m.",
                minimum=0,
            )
        ),
    ] = None
    abort_timeout_ms: Annotated[
        int | None,
        reloaded(
            duration(
                "If it does not suspend within this further time, the attempt is aborted. Unset: "
                "10m. If both are unset, a step of an embedded or connected worker gets an hour.",
                minimum=0,
            )
        ),
    ] = None
    connect_timeout_ms: Annotated[int, duration("Limit for opening a connection to a service.")] = (
        10 * SECOND_MS
    )
    http2_keep_alive_interval_ms: Annotated[
        int,
        duration(
            "A connection to a service that is silent this long is pinged; 0s: never.", minimum=0
        ),
    ] = 40 * SECOND_MS
    http2_keep_alive_timeout_ms: Annotated[
        int, duration("A ping that stays unanswered this long ends the connection.")
    ] = 20 * SECOND_MS
    http2_idle_connection_timeout_ms: Annotated[
        int, duration("A connection without exchanges is closed after this; 0s: never.", minimum=0)
    ] = 5 * MINUTE_MS
    http2_max_connection_age_ms: Annotated[
        int,
        duration(
            "An older connection takes no more exchanges; at least 30s; 0s: never.", minimum=0
        ),
    ] = 5 * MINUTE_MS
    http2_max_connection_age_jitter: Annotated[
        float, ratio("Each connection gets up to this fraction more time.", maximum=1.0)
    ] = 0.1
    http2_streams_per_connection_limit: Annotated[
        int | None,
        count(
            "Exchanges at a time on one connection; the service may want fewer. Unset: 16, and 128 "
            "on each connection beyond 64.",
            minimum=1,
        ),
    ] = None
    http2_initial_stream_window_size_bytes: Annotated[
        int, size("What a service may send ahead in one exchange, at least 64KiB.")
    ] = 2 * MEBIBYTE
    http2_initial_connection_window_size_bytes: Annotated[
        int, size("What a service may send ahead on one connection, at least 64KiB.")
    ] = 5 * MEBIBYTE
    http_proxy: Annotated[
        str | None,
        of_kind(
            ValueKind.URL,
            "Proxy for requests to http:// services. The variable HTTP_PROXY has precedence.",
        ),
    ] = field(default=None, repr=False)
    no_proxy: Annotated[
        tuple[str, ...], of_kind(ValueKind.TEXTS, "Hosts, domains and networks that need no proxy.")
    ] = ()
    allow_link_local_addresses: Annotated[
        bool,
        flag(
            "Also call services at link-local addresses, such as the metadata services of clouds."
        ),
    ] = False
    aws_profile: Annotated[
        str | None, text("Profile in the AWS files for calls of functions on AWS Lambda.")
    ] = None
    aws_assume_role_external_id: Annotated[
        str | None,
        text("External ID for assumed roles. The variable AWS_EXTERNAL_ID has precedence."),
    ] = None
    request_compression_threshold_bytes: Annotated[
        int,
        size("Requests above this size are compressed for functions that support zstd.", minimum=0),
    ] = 4 * MEBIBYTE
    request_identity_private_key_pem_file: Annotated[
        str | None, text("Key that signs requests to services. Unset: not signed.")
    ] = None
    request_identity_expiration_ms: Annotated[
        int, duration("How long a signature of a request is good, at least 1s.")
    ] = MINUTE_MS
    additional_request_headers: Annotated[
        tuple[tuple[str, str], ...] | None,
        of_kind(ValueKind.HEADERS, "Sent with each request. Unset: x-restate-cluster-name."),
    ] = field(default=None, repr=False)
    message_size_limit_bytes: Annotated[
        int, size("Largest message from a service.", follows=MESSAGE_LIMIT_KEY)
    ] = 32 * MEBIBYTE
    concurrent_invocations_limit: Annotated[
        int, reloaded(count("Invocations that run at a time on this node.", minimum=1))
    ] = 24_000
    lazy_state_threshold_bytes: Annotated[
        int,
        size(
            "An exclusive handler reads a larger state lazily. An entry counts at least 256 bytes.",
            minimum=0,
        ),
    ] = 256 * 1024
    eager_state_size_limit_bytes: Annotated[
        int,
        size(
            "Largest state that is sent at the start of an invocation.",
            minimum=0,
            follows=MESSAGE_LIMIT_KEY,
        ),
    ] = 32 * MEBIBYTE
    invocation_throttling: Annotated[
        ThrottlingOptions, table("Invocations that start or resume on this node. Others wait.")
    ] = field(default_factory=ThrottlingOptions)
    action_throttling: Annotated[
        ThrottlingOptions, table("Messages of handlers that this node acts on. Others wait.")
    ] = field(default_factory=ThrottlingOptions)
