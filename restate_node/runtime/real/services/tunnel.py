"""The HTTP/2 connection of a worker that has dialed this node. `types.workers.tunnel` has the
handshake.

Unlike a connection to a service, it has no pool that could open another one. So a request that
finds no free stream waits here, and its owner decides when the worker has been silent too long.

Driven by `node.worker_gateway.tunnel_handler`.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from typing import Final

from restate_node.runtime.real.services.http2 import Http2Connection, Http2Stream
from restate_node.runtime.real.services.http2_client import STREAMS_MAX, Goaway
from restate_node.runtime.real.services.stream import (
    NEVER_MS,
    Peer,
    ServiceConnection,
    ServiceTransportOptions,
)
from restate_node.runtime.request_identity import RequestSigner
from restate_node.runtime.service_addresses import parse_service_uri
from restate_node.runtime.services import (
    EndpointAddress,
    Exchange,
    FailureCause,
    Headers,
    RequestHead,
    ResponseHead,
    ServiceError,
    ServiceUnreachable,
)
from restate_node.types.workers.link import PING_S
from restate_node.types.workers.tunnel import DRAIN, DRAINING_HEADER, PREFIX, START

HANDSHAKE_BYTES_MAX: Final = 64 * 1024
EXCHANGES_MAX: Final = 2**30 - 1
"""The most exchanges on a tunnel, after which HTTP/2 has no more stream numbers. The tunnel then
ends in order."""
ORIGIN: Final = parse_service_uri("http://in-process:9080")
HAS_LEFT: Final = "the worker or its node has left"
WRONG_KEY: Final = (
    "the worker rejects this node's signature: give all nodes the same signing key, give the "
    "worker what `restatectl workers key` prints, and check both clocks"
)


def tunnel_options(of_services: ServiceTransportOptions) -> ServiceTransportOptions:
    """Derive the transport options for tunnels, where only the worker limits the streams."""
    return replace(
        of_services,
        streams_max=STREAMS_MAX,
        first_streams_max=None,
        age_ms_max=NEVER_MS,
        exchanges_per_connection_max=EXCHANGES_MAX,
        resets_per_connection_max=EXCHANGES_MAX,
        keep_alive_interval_ms=int(PING_S * 1000),
    )


class Tunnel(Http2Connection):
    """The HTTP/2 connection that a worker has opened to this node.

    It implements `WorkerConnection`. It is in no pool, so it also implements `PoolCallbacks`.
    """

    def __init__(
        self, options: ServiceTransportOptions, signer: RequestSigner, on_change: Callable[[], None]
    ) -> None:
        """Create a tunnel.

        It calls `on_change` if `capacity`, `is_leaving` or `is_open` changes.
        """
        super().__init__(Peer(EndpointAddress("tunnel"), ORIGIN), options, self)
        self._signer = signer
        self._on_change = on_change
        self._handshake = Http2Stream(self)
        self._waiting: dict[Http2Stream, RequestHead] = {}
        self._handshake_bytes: int | None = 0
        """The bytes received during the handshake. None once the worker is accepted."""
        self._silences = 0

    @property
    def is_open(self) -> bool:
        return self._transport is not None

    @property
    def is_leaving(self) -> bool:
        """Whether the tunnel takes no further requests. It closes after the last open one."""
        return self._leaving

    @property
    def unsent_bytes(self) -> int:
        return 0 if self._transport is None else self._transport.get_write_buffer_size()

    @property
    def oldest_unanswered(self) -> object | None:
        return next((stream for stream in self._streams.values() if not stream.has_head), None)

    async def introduction(self) -> ResponseHead:
        """Ask the worker who it is. Raises ServiceError."""
        # Go's tunnel sends its settings only after this request.
        if self._leaving:
            raise self.peer.unreachable(FailureCause.LEFT, HAS_LEFT)
        self._count_exchange()
        self._begin(self._handshake, RequestHead("GET", START), has_no_body=False)
        head = await self._handshake.response()
        await self.ready()
        return head

    def accept(self, uri: str, name: str) -> None:
        """Complete the handshake by accepting the worker. Only then does it answer requests."""
        self.peer, self._handshake_bytes = Peer(EndpointAddress(uri), ORIGIN), None
        unused = f"{ORIGIN.scheme}://{ORIGIN.authority}"  # The SDKs require two addresses.
        urls = ("proxy-url", unused), ("tunnel-url", unused)
        self._end_handshake((("tunnel-status", "ok"), ("tunnel-name", name), *urls))

    def refuse(self, verdict: str) -> None:
        """End the handshake by rejecting the worker, which then closes the connection."""
        self._end_handshake((("tunnel-status", verdict),))

    def ask_to_move(self) -> None:
        """Ask the worker to dial again. Its open exchanges go on."""
        self._request(RequestHead("GET", DRAIN))

    def count_silence(self) -> int:
        """Record a liveness check, and return how many checks in a row found the worker silent.

        It also pings a silent worker.
        """
        self._ping_after_silence()
        self._silences += 1
        return self._silences - 1

    def end(self, cause: FailureCause, detail: str) -> None:
        """Close the connection, and fail its exchanges. Idempotent."""
        self._lost(self.peer.broken(cause, detail))

    # ------------------------------------------------------------ `WorkerConnection`

    def open(self, address: EndpointAddress, head: RequestHead) -> Exchange:
        headers = head.headers + self._signer.headers(head.path, head.key)
        stream = self._request(RequestHead(head.method, PREFIX + head.path, headers))
        return _TunnelExchange(address, stream)

    @property
    def owes_answer(self) -> bool:
        newest = next(reversed(self._streams.values()), None)
        return newest is not None and not newest.has_head

    # ------------------------------------------------------------ `PoolCallbacks`

    def room_changed(self) -> None:
        while self._waiting and (self.room or self._leaving):
            stream = next(iter(self._waiting))
            head = self._waiting.pop(stream)
            if self._leaving:
                stream.failed(self.peer.unreachable(FailureCause.LEFT, HAS_LEFT))
                stream.is_open = False
                stream.out.clear()
                continue
            self._count_exchange()
            self._begin(stream, head, has_no_body=head.method == "GET")
            if head.method != "GET":
                self.wants_to_send(stream)
            if self._leaving:  # The pool may be opening this very exchange.
                self.loop.call_soon(self._on_change)

    def connection_closed(self, connection: ServiceConnection) -> None:
        self.room_changed()
        self._on_change()

    # ------------------------------------------------------------ `Http2Connection`

    def data_received(self, data: bytes) -> None:
        self._silences = 0
        if self._handshake_bytes is not None:
            self._handshake_bytes += len(data)
            if self._handshake_bytes > HANDSHAKE_BYTES_MAX:
                self.end(FailureCause.TOO_LARGE, "the handshake is too large")
        super().data_received(data)

    def wants_to_send(self, stream: Http2Stream) -> None:
        if stream.number:
            super().wants_to_send(stream)

    def cancel(self, stream: Http2Stream) -> None:
        self._waiting.pop(stream, None)
        super().cancel(stream)

    def _settings(self) -> None:
        super()._settings()
        self._on_change()

    def _goaway_received(self, goaway: Goaway) -> None:
        super()._goaway_received(goaway)
        self.room_changed()
        self._on_change()

    def _lost(self, error: ServiceError) -> None:
        """Abort the lost connection.

        `close` would keep the socket open until the worker reads the remaining data, which a
        vanished worker never does.
        """
        if self._transport is not None:
            self._transport.abort()
        super()._lost(error)

    def _tick_later(self) -> None:
        """Set no timer: a tunnel stays while it is idle, and `count_silence` sends its pings."""

    def _request(self, head: RequestHead) -> Http2Stream:
        stream = Http2Stream(self)
        self._waiting[stream] = head
        self.room_changed()
        return stream

    def _end_handshake(self, trailers: Headers) -> None:
        stream = self._handshake
        self._client.send_trailers(stream.number, trailers)
        stream.finished = True
        self._flush_soon()
        if stream.is_over:
            self._forget(stream)


class _TunnelExchange:
    """An `Exchange` on a tunnel. A request that the worker has not begun ends with `LEFT`."""

    def __init__(self, address: EndpointAddress, stream: Http2Stream) -> None:
        self._address = address
        self._stream = stream
        self._is_accepted = False
        self.drained, self.finish, self.abort = stream.drained, stream.finish, stream.abort

    @property
    def unsent_bytes(self) -> int:
        return self._stream.unsent_bytes

    def send(self, data: bytes) -> None:
        if not self._stream.finished:  # The pool aborts exchanges whose owners still send.
            self._stream.send(data)

    async def response(self) -> ResponseHead:
        try:
            head = await self._stream.response()
        except ServiceUnreachable as error:
            raise ServiceUnreachable(self._address, FailureCause.LEFT, error.detail) from None
        if head.status == 503 and head.header(DRAINING_HEADER) == "true":
            raise ServiceUnreachable(self._address, FailureCause.LEFT, HAS_LEFT)
        if head.status == 401:
            raise ServiceUnreachable(self._address, FailureCause.DENIED, WRONG_KEY)
        self._is_accepted = True
        return head

    async def receive(self) -> bytes:
        if not self._is_accepted:
            await self.response()
        return await self._stream.receive()

    def release(self) -> None:
        if self._stream.number:
            self._stream.release()
        else:
            self._stream.abort()
