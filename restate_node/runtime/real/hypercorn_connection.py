"""One connection to a unix socket: hypercorn's HTTP, with a lifetime that is ours.

hypercorn (0.18) leaves eight gaps, each seen in a test, each closed here:

    an HTTP/2 connection that never makes a call has no idle    we count calls and run the idle
      timeout and does not notice a stop                        timer; hypercorn's own is off
    a call that still sends when the peer hangs up waits for    once reading has ended, the calls
      ever, and its connection with it                          left are cancelled
    an error of the HTTP layer leaves as an exception group     logged, this connection is cut
    a path with letters beyond ASCII is such an error           they are percent-encoded first
    a client that vanished without a word stays                 pings, answered or not
    data for a call that was answered cuts the connection       only that stream is reset
    data after trailers gets an error that hides their status   a reset without an error follows
    each small DATA frame takes as long as a large one          `data_frames` joins them

        accepted ─▶ idle ⇄ busy (calls > 0) ─▶ closed
                     └── timeout, stop ────────▲
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import cached_property
from typing import Any, Protocol, cast

import hypercorn.protocol
import structlog
from h2.events import DataReceived
from h2.events import Event as Http2Event
from h2.exceptions import ProtocolError
from hypercorn.asyncio.tcp_server import MAX_RECV, TCPServer
from hypercorn.asyncio.worker_context import WorkerContext
from hypercorn.config import Config
from hypercorn.events import Closed, Event, RawData, Updated
from hypercorn.protocol import h2
from hypercorn.protocol.events import Event as StreamEvent
from hypercorn.protocol.events import Request, Trailers
from hypercorn.protocol.http_stream import HTTPStream

from restate_node.runtime.asgi import Receive, Scope, Send
from restate_node.runtime.connection_places import ConnectionPlaces
from restate_node.runtime.real.data_frames import DataFrameJoiner
from restate_node.runtime.real.http.http1_requests import escape_beyond_ascii

logger = structlog.get_logger(__name__)

HANG_UP_GRACE_S = 0.1
"""The time for calls to notice that their client has disconnected. Then the server cancels them."""


class Serves(Protocol):
    """An application that may abort its connection."""

    async def serve(
        self, scope: Scope, receive: Receive, send: Send, abort: Callable[[], None]
    ) -> None:
        """Answer one request when its body has arrived in full, because the rest of a body would
        block the other calls of the connection. `abort` aborts the connection.
        """
        ...


@dataclass(frozen=True, slots=True)
class Patience:
    """The time limits for a silent client."""

    idle_timeout_s: float
    """The time after which a connection without a call is closed."""
    first_call_timeout_s: float
    """The time for a connection that has never made a call."""
    ping_interval_s: float | None = None
    """The pause between pings. None means no pings."""
    ping_timeout_s: float = 20.0


class Connection:
    """Serves one accepted connection. `run` needs a task of its own."""

    def __init__(
        self,
        application: Serves,
        reader: asyncio.StreamReader,
        writer: asyncio.StreamWriter,
        patience: Patience,
        places: ConnectionPlaces[Connection],
    ) -> None:
        self._places = places
        self._application = application
        self._reader = reader
        self._writer = writer
        self._patience = patience
        self._calls = 0
        self._stopping = False
        self._idle_timer: asyncio.TimerHandle | None = None

    async def run(self, config: Config, context: WorkerContext) -> None:
        """Serve until the client or the server closes the connection. Only cancellation interrupts
        this.
        """
        loop = asyncio.get_running_loop()
        self._await_call(self._patience.first_call_timeout_s)
        server = _Server(
            cast(Any, self._serve), loop, config, context, {}, self._reader, self._writer
        )
        try:
            async with asyncio.TaskGroup() as tasks:
                pinging = tasks.create_task(self._ping(server))
                await server
                pinging.cancel()
        except Exception as error:
            logger.debug("connection broke", error=repr(error))
        finally:
            self._cancel_timer()
            self.abort()

    def stop(self) -> None:
        """Close the connection if it is idle. Otherwise close it after the last response."""
        self._stopping = True
        if self._calls == 0:
            self._writer.transport.close()

    def abort(self) -> None:
        """Abort the connection, with all calls in progress."""
        self._writer.transport.abort()

    async def _ping(self, server: _Server) -> None:
        """Abort the connection if the client does not answer."""
        interval_s = self._patience.ping_interval_s
        while interval_s is not None:
            await asyncio.sleep(interval_s)
            if await server.ping():
                await asyncio.sleep(self._patience.ping_timeout_s)
                if not server.has_heard:
                    self.abort()

    async def _serve(self, scope: Scope, receive: Receive, send: Send, *_threads: object) -> None:
        self._calls += 1
        self._places.work(self)
        self._cancel_timer()
        try:
            await self._application.serve(scope, receive, send, self.abort)
        finally:
            self._calls -= 1
            if self._calls == 0:
                self._places.rest(self)
                self._await_call(self._patience.idle_timeout_s)

    def _await_call(self, timeout_s: float) -> None:
        if self._stopping:
            self._writer.transport.close()
            return
        self._idle_timer = asyncio.get_running_loop().call_later(timeout_s, self.abort)

    def _cancel_timer(self) -> None:
        if self._idle_timer is not None:
            self._idle_timer.cancel()


class _Server(TCPServer):
    """hypercorn's connection, without its idle timer. It sends pings, and closes the connection
    after the last byte.
    """

    has_heard = True
    """Whether the client has sent data since the last ping."""

    async def ping(self) -> bool:
        """Send a ping. False if the connection does not use HTTP/2."""
        protocol = self.protocol.protocol
        if not isinstance(protocol, h2.H2Protocol):
            return False
        self.has_heard = False
        protocol.connection.ping(bytes(8))
        await self.protocol_send(RawData(protocol.connection.data_to_send()))
        return True

    async def protocol_send(self, event: Event) -> None:
        if not isinstance(event, Updated):
            await super().protocol_send(event)

    async def _idle_timeout(self) -> None:
        """Connection counts calls itself."""

    async def _read_data(self) -> None:
        with suppress(OSError):
            while data := await self.reader.read(MAX_RECV):
                self.has_heard = True
                await self.protocol.handle(RawData(data))
        await self.protocol.handle(Closed())
        task = asyncio.current_task()
        assert task is not None
        asyncio.get_running_loop().call_later(HANG_UP_GRACE_S, task.cancel)


class _Stream(HTTPStream):
    """A request of HTTP/2."""

    async def handle(self, event: StreamEvent) -> None:
        if isinstance(event, Request):
            event = replace(event, raw_path=escape_beyond_ascii(event.raw_path))
        await super().handle(event)


class _Http2(h2.H2Protocol):
    """A connection of HTTP/2, for clients that stream their requests."""

    @cached_property
    def _joiner(self) -> DataFrameJoiner:
        return DataFrameJoiner()

    async def handle(self, event: Event) -> None:
        if isinstance(event, RawData):
            event = RawData(self._joiner.feed(event.data))
        await super().handle(event)

    async def stream_send(self, event: StreamEvent) -> None:
        await super().stream_send(event)
        if isinstance(event, Trailers):
            self._stop_request(event.stream_id)
            await self._flush()

    async def _handle_events(self, events: list[Http2Event]) -> None:
        await super()._handle_events(cast(Any, filter(self._is_wanted, events)))

    def _is_wanted(self, event: Http2Event) -> bool:
        """Reject data for a call that has ended. A call can end between any two events."""
        if not isinstance(event, DataReceived) or event.stream_id in self.streams:
            return True
        self.connection.acknowledge_received_data(event.flow_controlled_length, event.stream_id)
        self._stop_request(event.stream_id)
        return False

    def _stop_request(self, stream_id: int) -> None:
        """If the client still sends, ask it to stop and to keep the response (RFC 9113, 8.1)."""
        with suppress(ProtocolError):
            self.connection.reset_stream(stream_id)


setattr(hypercorn.protocol, "H2Protocol", _Http2)  # noqa: B010 - as below
setattr(h2, "HTTPStream", _Stream)  # noqa: B010 - there is no other place to set it
