"""An application and clients for the tests of HTTP ports."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Any

from h2 import events
from h2.config import H2Configuration
from h2.connection import H2Connection

from restate_node.runtime.asgi import Headers
from restate_node.runtime.real.http.http2_codes import FrameType
from restate_node.runtime.real.http.server import HttpServer, HttpServerOptions
from restate_node.runtime.real.sockets.listen_address import ListenAddress
from tests.waiting import WAIT_S_MAX

HERE = ListenAddress("127.0.0.1", 0)


class Recorder:
    """Answers with the protocol's version, the length of the body and the query. By path: `/refuse`
    reads nothing, `/slow` waits until it is let go, `/fail` raises, `/odd` answers 777, `/stream`
    sends two pieces.
    """

    def __init__(self) -> None:
        self.entered = asyncio.Event()
        self.let_go = asyncio.Event()
        self.left = asyncio.Event()

    async def __call__(self, scope: Any, receive: Any, send: Any) -> None:
        self.entered.set()
        length = 0
        more = scope["path"] != "/refuse"
        while more:
            message = await receive()
            if message["type"] == "http.disconnect":
                self.left.set()
                return
            length += len(message["body"])
            more = message["more_body"]
        if scope["path"] == "/slow":
            await self.let_go.wait()
        if scope["path"] == "/fail":
            raise ValueError("a mistake")
        body = f"{scope['http_version']} {length} {scope['query_string'].decode()}".encode()
        status = 777 if scope["path"] == "/odd" else 200
        await send({"type": "http.response.start", "status": status, "headers": []})
        if scope["path"] == "/stream":
            await send({"type": "http.response.body", "body": b"first,", "more_body": True})
        await send({"type": "http.response.body", "body": body})


def error_answer(status: int, message: str) -> tuple[Headers, bytes]:
    return [(b"content-type", b"text/x-error")], f"{status}: {message}".encode()


@asynccontextmanager
async def serving(
    application: Any, options: HttpServerOptions | None = None, socket_path: Path | None = None
) -> AsyncIterator[HttpServer]:
    server = HttpServer("test", application, error_answer, HERE, socket_path, options)
    task = asyncio.ensure_future(server.run())
    try:
        async with asyncio.timeout(WAIT_S_MAX):
            await server.started.wait()
        yield server
    finally:
        task.cancel()
        async with asyncio.timeout(WAIT_S_MAX):
            await asyncio.gather(task, return_exceptions=True)


def request(path: str = "/", body: bytes = b"", fields: str = "", method: str = "POST") -> bytes:
    head = f"{method} {path} HTTP/1.1\r\nhost: x\r\ncontent-length: {len(body)}\r\n{fields}\r\n"
    return head.encode() + body


async def ask(server: HttpServer, *pieces: bytes, half_close: bool = False) -> bytes:
    """Send the pieces and return all bytes received until the connection ends."""
    reader, writer = await asyncio.open_connection(server.bound.host, server.bound.port)
    try:
        async with asyncio.timeout(WAIT_S_MAX):
            for piece in pieces:
                writer.write(piece)
                await writer.drain()
                await asyncio.sleep(0)
            if half_close:
                writer.write_eof()
            return await reader.read()
    except ConnectionError:
        return b""
    finally:
        writer.close()
        with suppress(ConnectionError):
            await writer.wait_closed()


async def http1(server: HttpServer, path: str, body: bytes = b"") -> bytes:
    """The body of the answer."""
    answer = await ask(server, request(path, body, "connection: close\r\n"))
    return answer.rpartition(b"\r\n\r\n")[2]


async def http2(server: HttpServer, *paths: str | bytes, body: bytes = b"") -> list[bytes]:
    """The bodies of the answers. All requests are on one connection at once."""
    async with http2_client(server) as client:
        streams = [client.request(path, body) for path in paths]
        return [answer.body for answer in await client.answers(*streams)]


def frame(kind: int, payload: bytes = b"", stream: int = 0, flags: int = 0) -> bytes:
    return len(payload).to_bytes(3) + bytes([kind, flags]) + stream.to_bytes(4) + payload


@dataclass
class Answer:
    """What has arrived on one stream. `headers` includes the trailers."""

    headers: dict[bytes, bytes] = field(default_factory=dict)
    body: bytes = b""
    ended: bool = False
    reset: int | None = None


class Http2Client:
    """A client with prior knowledge. It reads only while a test waits for something."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._reader, self.writer = reader, writer
        self.h2 = H2Connection(
            H2Configuration(validate_outbound_headers=False, normalize_outbound_headers=False)
        )
        self.h2.initiate_connection()
        self.streams: dict[int, Answer] = {}
        self.goaways: list[tuple[int, int]] = []
        """The last stream and the code of each."""
        self.unread: set[int] = set()
        """The streams whose windows stay closed."""
        self.is_closed = False

    def request(
        self, path: str | bytes, body: bytes = b"", *fields: tuple[str, str], ends: bool = True
    ) -> int:
        pseudo = [(":method", "POST"), (":path", path), (":scheme", "http"), (":authority", "x")]
        stream = self.h2.get_next_available_stream_id()
        self.h2.send_headers(stream, [*pseudo, *fields])
        self.h2.send_data(stream, body, end_stream=ends)
        self.streams[stream] = Answer()
        return stream

    async def upload(self, stream: int, size: int) -> int:
        """Send as far as the windows allow. Returns the bytes that a reset has left unsent."""
        answer, window = self.streams[stream], partial(self.h2.local_flow_control_window, stream)
        while size and answer.reset is None:
            piece = min(size, window(), 16_384)
            self.h2.send_data(stream, bytes(piece))
            size -= piece
            await self.until(lambda left=size: not left or answer.reset is not None or window() > 0)
        return size

    async def answers(self, *streams: int) -> list[Answer]:
        found = [self.streams[stream] for stream in streams]
        await self.until(lambda: all(one.ended or one.reset is not None for one in found))
        return found

    async def answer(self, path: str, body: bytes = b"", *fields: tuple[str, str]) -> Answer:
        return (await self.answers(self.request(path, body, *fields)))[0]

    def flush(self, raw: bytes = b"") -> None:
        if data := self.h2.data_to_send() + raw:
            self.writer.write(data)

    async def until(self, condition: Callable[[], object]) -> None:
        async with asyncio.timeout(WAIT_S_MAX):
            self.flush()
            while not condition():
                assert not self.is_closed, f"the server closed the connection: {self.goaways}"
                await self._read_frame()
                self.flush()

    async def _read_frame(self) -> None:
        try:
            head = await self._reader.readexactly(9)
            payload = await self._reader.readexactly(int.from_bytes(head[:3]))
        except (asyncio.IncompleteReadError, ConnectionError):
            self.is_closed = True
            return
        if head[3] == FrameType.GOAWAY:  # `h2` would take no frame after it
            self.goaways.append((int.from_bytes(payload[:4]), int.from_bytes(payload[4:8])))
            return
        for event in self.h2.receive_data(head + payload):
            self._take(event)

    def _take(self, event: events.Event) -> None:
        match event:
            case (
                events.InformationalResponseReceived()
                | events.ResponseReceived()
                | events.TrailersReceived()
            ):
                self.streams[event.stream_id].headers.update(event.headers)
            case events.DataReceived():
                self.streams[event.stream_id].body += event.data
                if event.stream_id not in self.unread:
                    self.h2.acknowledge_received_data(len(event.data), event.stream_id)
                elif event.data:
                    self.h2.increment_flow_control_window(len(event.data))
            case events.StreamEnded():
                self.streams[event.stream_id].ended = True
            case events.StreamReset():
                self.streams[event.stream_id].reset = event.error_code
            case _:
                pass


@asynccontextmanager
async def http2_client(server: HttpServer) -> AsyncIterator[Http2Client]:
    reader, writer = await asyncio.open_connection(server.bound.host, server.bound.port)
    try:
        yield Http2Client(reader, writer)
    finally:
        writer.transport.abort()
