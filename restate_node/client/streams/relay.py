"""Passes a stream on to a browser, as the response of a WSGI or ASGI application.

    node ─ link ─▶ `_Upstream`, on the loop of the link ─▶ `StreamRelay`, in any thread or loop

A response is short, and is never resumed here: the browser connects again with its last id. A WSGI
server notices that a reader has left only when it writes, so heartbeats are frequent.
"""

from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncIterator, Iterator, Mapping
from concurrent.futures import Future
from contextlib import suppress
from pathlib import Path
from typing import Final

from restate_node.client.connection.reconnecting_client import ReconnectingClient
from restate_node.client.errors import EmbeddingError
from restate_node.runtime.link.stream import LinkStream, StreamBroken
from restate_node.types.execution.stream_encoding import ResponseEncoder
from restate_node.types.execution.streams import HEARTBEAT, RESUME_HEADER, is_name

HEARTBEAT_S: Final = 1.0
OPEN_TIMEOUT_S: Final = 5.0
RESPONSE_S_MAX: Final = 15.0
"""The longest duration of a response. With the time to open it, it is well below the 30 s after
which gunicorn kills a sync worker."""
UNCOMPRESSED: Final = {"content-encoding": "identity"}
"""The header that keeps compression middleware, such as Django's, from buffering the response."""


def stream_client() -> str:
    """The source of the browser client, an ES module, for the application to serve."""
    path = Path(__file__).parents[2] / "roles/admin/ui/static/stream_client.js"
    return path.read_text("utf-8")


class StreamRelay:
    """An HTTP response. Its body is `iter(relay)` for WSGI, or `aiter(relay)` for ASGI."""

    def __init__(
        self, status: int, headers: dict[str, str], first: bytes, rest: _Upstream | None = None
    ) -> None:
        self.status = status
        self.headers = headers
        self._first = first
        self._rest = rest

    def __iter__(self) -> Iterator[bytes]:
        try:
            if self._first:
                yield self._first
            while self._rest and (piece := self._rest.read().result()):
                yield piece
        finally:
            self.close()

    async def __aiter__(self) -> AsyncIterator[bytes]:
        try:
            if self._first:
                yield self._first
            while self._rest and (piece := await asyncio.wrap_future(self._rest.read())):
                yield piece
        finally:
            self.close()

    def close(self) -> None:
        """Stop reading the stream from the node.

        The relay also closes by itself, even if nobody reads the body.
        """
        if self._rest is not None:
            self._rest.close()


async def open_relay(
    link: ReconnectingClient, path: str, headers: Mapping[str, str]
) -> StreamRelay:
    """Open the stream at the node, from any loop. Each failure becomes an HTTP status."""
    given = {name.lower(): value for name, value in headers.items()}
    # A page on another origin needs no permission to send `Accept`.
    last_id = given.get(RESUME_HEADER) or given.get("accept", "").partition(f"{RESUME_HEADER}=")[2]
    if last_id and not (is_name(last_id) and last_id.isascii()):
        return _error(400, "bad Last-Event-ID: send the id of an event of this stream")
    config = _open(link, path, last_id, given.get("accept-encoding", ""))
    return await asyncio.wrap_future(asyncio.run_coroutine_threadsafe(config, link.loop))


async def _open(
    link: ReconnectingClient, path: str, last_id: str, accept_encoding: str
) -> StreamRelay:
    response = rest = None
    try:
        async with asyncio.timeout(OPEN_TIMEOUT_S):
            response = await link.open_get(path, [(RESUME_HEADER, last_id)])
            status, _ = await response.started()
            if status != 200:
                return _without_events(status, await response.receive_all())
            first = await response.receive()
        encoder = ResponseEncoder(accept_encoding, first)
        rest = _Upstream(response, encoder)
        return StreamRelay(status, UNCOMPRESSED | encoder.headers, rest.encode(first), rest)
    except (EmbeddingError, StreamBroken, TimeoutError):
        return _error(503, "no node answers: try again")
    finally:
        if response is not None and rest is None:
            response.abort()


def _error(status: int, message: str) -> StreamRelay:
    return _without_events(status, json.dumps({"message": message}).encode())


def _without_events(status: int, body: bytes) -> StreamRelay:
    headers = {"content-type": "application/json"} if body else {}
    return StreamRelay(status, headers | {"cache-control": "no-store"}, body)


class _Upstream:
    """The response of the node. Any thread may call `read` and `close`."""

    def __init__(self, response: LinkStream, encoder: ResponseEncoder) -> None:
        self._response = response
        self._encoder = encoder
        self._loop = asyncio.get_running_loop()
        self._deadline = self._loop.call_later(RESPONSE_S_MAX, response.abort)
        self._partial_event = b""
        self._has_ended = False

    def read(self) -> Future[bytes]:
        """The next piece of the body. It is empty at the end."""
        if self._loop.is_running():
            return asyncio.run_coroutine_threadsafe(self._next_piece(), self._loop)
        end = Future[bytes]()
        end.set_result(b"")
        return end

    def close(self) -> None:
        with suppress(RuntimeError):  # The loop is closed, and so is its link.
            self._loop.call_soon_threadsafe(self._deadline.cancel)
            self._loop.call_soon_threadsafe(self._response.abort)

    def encode(self, data: bytes) -> bytes:
        """Encode the events that `data` completes for the browser, or a heartbeat if none."""
        events, end, self._partial_event = (self._partial_event + data).rpartition(b"\n\n")
        return self._encoder.encode(events + end or HEARTBEAT)

    async def _next_piece(self) -> bytes:
        if self._has_ended:
            return b""
        try:
            async with asyncio.timeout(HEARTBEAT_S):
                data = await self._response.receive()
        except TimeoutError:
            return self.encode(b"")
        except StreamBroken:
            data = b""
        self._has_ended = not data
        return self.encode(data) if data else self._encoder.finish()
