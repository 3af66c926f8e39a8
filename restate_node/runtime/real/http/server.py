"""The HTTP server of a port: ingress, admin API or control plane. It speaks HTTP/1.x and HTTP/2, on
a TCP address and on a unix socket.

    accept ─▶ first four bytes ─┬─ "PRI " ─▶ `http2_connection`
                                └─ others ─▶ `http1_connection`

An offer to change the protocol (`Upgrade: h2c`, as Java's and curl's clients make it) is ignored:
the request is answered in HTTP/1.1.

A cancellation stops the server in four steps:

    1. It serves as usual, until its `ShutdownHooks` let it close.
    2. It refuses new connections. Open ones get GOAWAY, or `connection: close` with a response.
    3. It serves requests until all have ended and the port is quiet, for at most `drain_s`.
    4. It asks the application to answer whatever it can, and cuts the rest.

Invariants: a connection that says nothing is closed after `identify_timeout_ms`; requests and
connections are bounded, and idle ones give their slots to new ones; after step 1, a stop takes at
most `drain_s` and twice `stop_grace_s`.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, replace
from pathlib import Path
from time import monotonic
from typing import Final

from restate_node.runtime.asgi import AsgiApplication, ErrorAnswer, Receive, Scope, Send
from restate_node.runtime.connection_slots import ConnectionSlots
from restate_node.runtime.memory_budget import MemoryBudget
from restate_node.runtime.real.http.connection_manager import ServerConnection
from restate_node.runtime.real.http.http1_connection import Http1ConnectionManager
from restate_node.runtime.real.http.http2_manager import Http2ConnectionManager
from restate_node.runtime.real.http.request_count import RequestCount
from restate_node.runtime.real.sockets.listen_address import ListenAddress
from restate_node.runtime.real.sockets.listener import PassOn
from restate_node.runtime.real.sockets.port_multiplexer import MultiplexerOptions, PortMultiplexer
from restate_node.runtime.real.sockets.tls import ServerTls
from restate_node.runtime.waiters import wait_at_most

QUIET_S: Final = 0.25
"""A stopping server keeps idle connections until the port has been quiet for this long. A client
that sends a request while its connection closes cannot tell whether it may repeat the request.
"""
STALLED_S: Final = 3.0
"""A stopping server gives up on clients that have neither sent nor read for this long."""
POLL_S: Final = 0.01
HTTP2_PREFACE = b"PRI "
"""HTTP/2 begins with `PRI * HTTP/2.0`; no method of HTTP/1.1 does."""
_PLAINTEXT_REASON = b"this port requires TLS: use https:// instead of http://\n"
PLAINTEXT_ANSWER = (
    b"HTTP/1.1 400 Bad Request\r\nconnection: close\r\ncontent-type: text/plain\r\n"
    b"content-length: %d\r\n\r\n%b" % (len(_PLAINTEXT_REASON), _PLAINTEXT_REASON)
)
"""The answer to clients that speak plaintext to a port that requires TLS."""


@dataclass(frozen=True, slots=True)
class HttpServerOptions:
    """Limits of one port."""

    requests_max: int = 8192
    """The limit for requests at a time on all connections. Above it, the status is 503."""
    keep_alive_ms: int = 15 * 60 * 1000
    """The time after which a connection without a request is closed."""
    ping_interval_ms: int | None = 40_000
    """The pause between two pings to a client of HTTP/2. None means no pings."""
    ping_timeout_ms: int = 20_000
    head_timeout_ms: int = 30_000
    """The time for the rest of a request that has begun, and for the first request in HTTP/2."""
    http1_connections_max: int = 8192
    """If this many connections have requests, each further one is closed after its response."""
    http2_connections_max: int = 512
    http2_streams_max: int = 1000
    """The most requests at a time on one connection."""
    silent_connections_max: int = 4096
    """The most connections that have not sent anything yet."""
    identify_timeout_ms: int = 60_000
    """How long a new connection may stay silent. Browsers and load balancers open some connections
    in advance."""
    accept_queue_max: int = 1024
    drain_s: float = 0.5
    """The time that requests in progress have to end when the server stops."""
    stop_grace_s: float = 0.25
    """The time after the drain in which the application may answer the remaining requests."""
    rest_bytes_max: int = 64 * 1024 * 1024
    """The bytes of a rejected HTTP/2 request that the server reads and discards."""
    rest_timeout_s: float = 10.0
    memory: MemoryBudget | None = None
    """The budget from which the windows of HTTP/2 grow. Without it, they do not grow."""


def options_within(files_max: int, options: HttpServerOptions) -> HttpServerOptions:
    """Lower the limits of connections to fit a process that may open this many files.

    Otherwise idle clients could use up all file descriptors.
    """
    return replace(
        options,
        http1_connections_max=min(options.http1_connections_max, max(1, files_max // 4)),
        http2_connections_max=min(options.http2_connections_max, max(1, files_max // 16)),
        silent_connections_max=min(options.silent_connections_max, max(1, files_max // 16)),
    )


@dataclass(frozen=True, slots=True)
class TrafficStats:
    """The traffic of a server. Connections count from their first bytes."""

    connections_opened: int
    connections_closed: int
    requests_refused: int


@dataclass(frozen=True, slots=True)
class PortSharing:
    """How a server shares its port with the servers of other processes."""

    requests: RequestCount
    pass_on: PassOn | None = None
    """Is offered each new connection, and each plaintext HTTP/1.x connection before a further
    request."""


@dataclass(frozen=True, slots=True)
class ShutdownHooks:
    """How a stopping server informs its application."""

    on_stopping: Callable[[], None] = lambda: None
    """Called when the server no longer accepts connections."""
    on_drained: Callable[[], None] = lambda: None
    """Called when the time for requests is over. The application should answer the clients that
    still wait."""
    may_close: Callable[[], Awaitable[float]] = lambda: asyncio.sleep(0, math.inf)
    """Awaited first, while the server works as usual. Returns a further limit for `drain_s`."""


class HttpServer:
    """Serves one application on a port."""

    def __init__(
        self,
        name: str,
        application: AsgiApplication,
        error_answer: ErrorAnswer,
        address: ListenAddress | None,
        socket_path: Path | None = None,
        options: HttpServerOptions | None = None,
        notices: ShutdownHooks | None = None,
        tls: ServerTls | None = None,
        sharing: PortSharing | None = None,
    ) -> None:
        """Create the server.

        Without an `address`, it gets TCP connections only through `take` and `accept`.
        """
        options = options or HttpServerOptions()
        sharing = sharing or PortSharing(RequestCount())
        self._options = options
        self._notices = notices or ShutdownHooks()
        bounded = self._bounded = _ConcurrencyLimiter(
            application, error_answer, options, sharing.requests
        )
        self._http1 = Http1ConnectionManager(
            bounded,
            error_answer,
            options.keep_alive_ms / 1000,
            options.head_timeout_ms / 1000,
            ConnectionSlots(options.http1_connections_max),
            sharing.pass_on,
        )
        self._http2 = Http2ConnectionManager(
            bounded,
            error_answer,
            options.keep_alive_ms / 1000,
            options.head_timeout_ms / 1000,
            ConnectionSlots(options.http2_connections_max),
            name=name,
            streams_max=options.http2_streams_max,
            ping_interval_s=options.ping_interval_ms and options.ping_interval_ms / 1000,
            ping_timeout_s=options.ping_timeout_ms / 1000,
            rest_bytes_max=options.rest_bytes_max,
            rest_timeout_s=options.rest_timeout_s,
            memory=options.memory,
        )
        self._front = PortMultiplexer(
            address,
            self._accept_http2,
            self._http1.accept,
            MultiplexerOptions(
                unidentified_max=options.silent_connections_max,
                identify_timeout_ms=options.identify_timeout_ms,
                accept_queue_max=options.accept_queue_max,
            ),
            magic=HTTP2_PREFACE,
            socket_path=socket_path,
            tls=tls,
            pass_on=sharing.pass_on,
        )
        self.take = self._front.take

    @property
    def started(self) -> asyncio.Event:
        """Set once the port accepts connections."""
        return self._front.started

    @property
    def bound(self) -> ListenAddress:
        """The address of the port. Valid after `started`."""
        return self._front.bound

    @property
    def connection_count(self) -> int:
        """The open connections whose protocol is known."""
        return len(self._http1.connections) + len(self._http2.connections)

    def count_busy(self) -> int:
        """The number of connections with a request in progress."""
        return len(self._busy())

    def limit_requests(self, requests_max: int) -> None:
        """Replace `HttpServerOptions.requests_max`."""
        self._bounded.requests_max = requests_max

    def traffic(self) -> TrafficStats:
        """The traffic since the server started."""
        opened = self._front.handed_over_count
        return TrafficStats(opened, opened - self.connection_count, self._bounded.refused_count)

    def accept(self, transport: asyncio.Transport, head: bytes) -> asyncio.BaseProtocol:
        """Serve a connection of another `PortMultiplexer`, which has read `head` from it."""
        accept = self._accept_http2 if head.startswith(HTTP2_PREFACE) else self._http1.accept
        return accept(transport, head)

    def _accept_http2(self, transport: asyncio.Transport, head: bytes) -> asyncio.BaseProtocol:
        from restate_node.runtime.real.http.http2_connection import Http2ServerConnection  # slow

        connection = Http2ServerConnection(self._http2, transport)
        self._http2.admit(connection, transport)
        connection.data_received(head)
        return connection

    async def run(self) -> None:
        """Serve until cancelled; raises BindError."""
        async with self._front.listening():
            try:
                await asyncio.get_running_loop().create_future()
            finally:
                await self._stop()

    async def _stop(self) -> None:
        drain_s = min(await self._notices.may_close(), self._options.drain_s)
        self._notices.on_stopping()
        self._front.stop_accepting()
        self._http1.announce_stop()
        self._http2.announce_stop()
        try:
            await wait_at_most(drain_s, self._drained())
        finally:
            self._notices.on_drained()
            grace_s = self._options.stop_grace_s
            await asyncio.gather(self._http1.stop(grace_s), self._http2.stop(grace_s))

    async def _drained(self) -> None:
        """Wait until all connections are closed, have been idle for `QUIET_S`, or have stalled.

        It polls, so that it adds no cost to requests.
        """
        progress, progress_s = None, monotonic()
        while True:
            await asyncio.sleep(POLL_S)
            if not self.connection_count and not self._front.newcomer_count:
                return
            quiet_s = monotonic() - max(self._bounded.answered_s, self._front.accepted_s)
            seen, progress = progress, [connection.progress for connection in self._busy()]
            if progress != seen or None in progress:
                progress_s = monotonic()
            if quiet_s >= QUIET_S and (not progress or monotonic() - progress_s >= STALLED_S):
                return

    def _busy(self) -> list[ServerConnection]:
        return [one for one in (*self._http1.connections, *self._http2.connections) if one.is_busy]


class _ConcurrencyLimiter:
    """Wraps an ASGI application, and limits the number of concurrent requests."""

    def __init__(
        self,
        application: AsgiApplication,
        error_answer: ErrorAnswer,
        options: HttpServerOptions,
        requests: RequestCount,
    ) -> None:
        self._application = application
        self._error_answer = error_answer
        self.requests_max = options.requests_max
        self._requests = requests
        self.refused_count = 0
        self.answered_s = -math.inf
        """When the last request ended."""

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if not self._requests.enter(self.requests_max):
            self.refused_count += 1
            text = f"more than {self.requests_max} requests at once: try again later"
            headers, body = self._error_answer(503, text)
            headers = [*headers, (b"retry-after", b"1")]
            await send({"type": "http.response.start", "status": 503, "headers": headers})
            await send({"type": "http.response.body", "body": body})
            return
        try:
            await self._application(scope, receive, send)
        finally:
            self._requests.leave()
            self.answered_s = monotonic()
