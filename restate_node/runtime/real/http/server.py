"""A port for HTTP clients: the ingress has one and the admin API has one. HTTP/1.x and cleartext
HTTP/2, on a TCP address and on a unix socket.

    accept ─▶ first four bytes ─┬─ "PRI " ─▶ HTTP/2: hypercorn
                                └─ others ─▶ HTTP/1.x: `http1_connection`, several times as fast

An offer to change the protocol (`Upgrade: h2c`, as Java's and curl's clients make it) is ignored:
the request is answered in HTTP/1.1.

Invariants: a connection that says nothing is closed after `identify_timeout_ms`; requests and
connections are bounded, and idle ones give their places to new ones; after a cancellation nothing
is accepted, requests in flight have `drain_s`, then the application is asked to answer whatever it
can, and the rest is cut.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from dataclasses import dataclass, replace
from pathlib import Path

from restate_node.runtime.asgi import (
    AsgiApplication,
    ErrorAnswer,
    Message,
    Receive,
    Scope,
    Send,
)
from restate_node.runtime.connection_places import ConnectionPlaces
from restate_node.runtime.real.http.http1_connection import Http1Clients
from restate_node.runtime.real.http.request_count import RequestCount
from restate_node.runtime.real.hypercorn_connection import Patience
from restate_node.runtime.real.hypercorn_connections import HypercornConnections, HypercornOptions
from restate_node.runtime.real.sockets.front import Front, FrontOptions
from restate_node.runtime.real.sockets.front_address import ListenAddress
from restate_node.runtime.real.sockets.listener import PassOn
from restate_node.runtime.real.sockets.tls import TlsPort

HTTP2_PREFACE = b"PRI "
"""HTTP/2 begins with `PRI * HTTP/2.0`; no method of HTTP/1.1 does."""
_PLAINTEXT_REASON = b"this port requires TLS: use https:// instead of http://\n"
PLAINTEXT_ANSWER = (
    b"HTTP/1.1 400 Bad Request\r\nconnection: close\r\ncontent-type: text/plain\r\n"
    b"content-length: %d\r\n\r\n%b" % (len(_PLAINTEXT_REASON), _PLAINTEXT_REASON)
)
"""For clients that speak plaintext to a port that requires TLS."""


@dataclass(frozen=True, slots=True)
class HttpServerOptions:
    """Limits of one port."""

    requests_max: int = 8192
    """The limit for requests at a time on all connections. Above it, the status is 503."""
    keep_alive_ms: int = 15 * 60 * 1000
    """The time after which a connection without a request is closed."""
    ping_interval_ms: int = 40_000
    """The time without data after which the server sends a PING on HTTP/2."""
    ping_timeout_ms: int = 20_000
    head_timeout_ms: int = 30_000
    """The time for the rest of a request that has begun, and for the first request in HTTP/2."""
    http1_connections_max: int = 8192
    """If this many connections have requests, each further one is closed after its response."""
    http2_connections_max: int = 512
    http2_streams_max: int = 1000
    """The requests at a time on one connection."""
    silent_connections_max: int = 4096
    """The connections that have not sent anything yet."""
    identify_timeout_ms: int = 60_000
    """Browsers and load balancers open some connections in advance."""
    backlog_max: int = 1024
    drain_s: float = 0.5
    """The time that requests in progress have to end when the server stops."""
    stop_grace_s: float = 2.0
    rest_bytes_max: int = 64 * 1024 * 1024
    """The bytes of a rejected HTTP/2 request that the server reads and discards."""
    rest_timeout_s: float = 10.0


def options_within(files_max: int, options: HttpServerOptions) -> HttpServerOptions:
    """Limits for a process that may open this many files. Clients without requests must not use up
    the files.
    """
    return replace(
        options,
        http1_connections_max=min(options.http1_connections_max, max(1, files_max // 4)),
        http2_connections_max=min(options.http2_connections_max, max(1, files_max // 16)),
        silent_connections_max=min(options.silent_connections_max, max(1, files_max // 16)),
    )


@dataclass(frozen=True, slots=True)
class Traffic:
    """Connections count from their first bytes."""

    connections_opened: int
    connections_closed: int
    requests_refused: int


@dataclass(frozen=True, slots=True)
class PortSharing:
    """How a server shares its port with those of other processes."""

    requests: RequestCount
    pass_on: PassOn | None = None
    """Gets each new connection, and each plaintext one of HTTP/1.x before a further request."""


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
        on_drained: Callable[[], None] = lambda: None,
        tls: TlsPort | None = None,
        sharing: PortSharing | None = None,
    ) -> None:
        """The server calls `on_drained` when it stops, so that the application answers waiting
        clients. Without an `address`, connections come only through `take`.
        """
        options = options or HttpServerOptions()
        sharing = sharing or PortSharing(RequestCount())
        self._options = options
        self._on_drained = on_drained
        bounded = self._bounded = _Bounded(application, error_answer, options, sharing.requests)
        self._http1 = Http1Clients(
            bounded,
            error_answer,
            options.keep_alive_ms / 1000,
            options.head_timeout_ms / 1000,
            ConnectionPlaces(options.http1_connections_max),
            sharing.pass_on,
        )
        self._http2 = HypercornConnections(
            name,
            bounded,
            HypercornOptions(
                connections_max=options.http2_connections_max,
                concurrent_calls_max=options.http2_streams_max,
                patience=Patience(
                    options.keep_alive_ms / 1000,
                    options.head_timeout_ms / 1000,
                    options.ping_interval_ms / 1000,
                    options.ping_timeout_ms / 1000,
                ),
                stop_grace_ms=800,
            ),
        )
        self._front = Front(
            address,
            self._http2.accept,
            self._http1.accept,
            FrontOptions(
                unidentified_max=options.silent_connections_max,
                identify_timeout_ms=options.identify_timeout_ms,
                backlog_max=options.backlog_max,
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

    def traffic(self) -> Traffic:
        """The traffic since the server started."""
        opened = self._front.handed_over_count
        still_open = len(self._http1.connections) + len(self._http2)
        return Traffic(opened, opened - still_open, self._bounded.refused_count)

    async def run(self) -> None:
        """Serve until cancelled; raises AddressUnusable."""
        try:
            await self._front.run()
        finally:
            asyncio.get_running_loop().call_later(self._options.drain_s, self._on_drained)
            await asyncio.gather(self._http1.stop(self._options.stop_grace_s), self._http2.stop())


class _Bounded:
    """The application, with a limit on requests. A request of HTTP/2 shares its connection with
    others, so none may leave its body unread, see `Serves`.
    """

    def __init__(
        self,
        application: AsgiApplication,
        error_answer: ErrorAnswer,
        options: HttpServerOptions,
        requests: RequestCount,
    ) -> None:
        self._application = application
        self._error_answer = error_answer
        self._options = options
        self._requests = requests
        self.refused_count = 0

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if not self._requests.enter(self._options.requests_max):
            self.refused_count += 1
            text = f"more than {self._options.requests_max} requests at once: try again later"
            headers, body = self._error_answer(503, text)
            headers = [*headers, (b"retry-after", b"1")]
            await send({"type": "http.response.start", "status": 503, "headers": headers})
            await send({"type": "http.response.body", "body": body})
            return
        try:
            await self._application(scope, receive, send)
        finally:
            self._requests.leave()

    async def serve(
        self, scope: Scope, receive: Receive, send: Send, abort: Callable[[], None]
    ) -> None:
        body = _Body(receive)
        await self(scope, body.receive, send)
        try:
            async with asyncio.timeout(self._options.rest_timeout_s):
                if not await body.skip(self._options.rest_bytes_max):
                    abort()
        except TimeoutError:
            abort()


class _Body:
    """Tracks whether the body of a request has ended."""

    def __init__(self, receive: Receive) -> None:
        self._receive = receive
        self._ended = False

    async def receive(self) -> Message:
        message = await self._receive()
        if message["type"] != "http.request" or not message.get("more_body", False):
            self._ended = True
        return message

    async def skip(self, bytes_max: int) -> bool:
        """Read the rest of the body. False if it is too long."""
        while not self._ended:
            message = await self.receive()
            bytes_max -= len(message.get("body", b""))
            if bytes_max < 0:
                return False
        return True
