"""The table `[networking]`: connections between nodes."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Annotated

from restate_node.types.options.settings import MEBIBYTE, SECOND_MS, duration, size

MESSAGE_LIMIT_KEY = "networking.message-size-limit"
"""Other limits of sizes follow this one, unless they are set."""


@dataclass(frozen=True, slots=True, kw_only=True)
class NetworkingOptions:
    """Connections between nodes."""

    connect_timeout_ms: Annotated[int, duration("Limit for opening a connection.")] = 3 * SECOND_MS
    handshake_timeout_ms: Annotated[
        int,
        duration("Limit for connecting and the first answer together. It grows with loop lag."),
    ] = 3 * SECOND_MS
    keep_alive_interval_ms: Annotated[
        int,
        duration("A silent connection is probed after this.", "http2-keep-alive-interval"),
    ] = 5 * SECOND_MS
    keep_alive_timeout_ms: Annotated[
        int,
        duration("A probe unanswered this long ends the connection.", "http2-keep-alive-timeout"),
    ] = 10 * SECOND_MS
    message_size_limit_bytes: Annotated[
        int, size("Largest message; more than 128MiB counts as 128MiB.")
    ] = 32 * MEBIBYTE
