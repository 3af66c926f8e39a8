"""An application and clients for the tests of HTTP ports."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from typing import Any

from h2.config import H2Configuration
from h2.connection import H2Connection
from h2.events import DataReceived, StreamEnded, StreamReset

from restate_node.runtime.asgi import Headers
from restate_node.runtime.real.http.server import HttpServer, HttpServerOptions
from restate_node.runtime.real.sockets.front_address import ListenAddress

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
        async with asyncio.timeout(10):
            await server.started.wait()
        yield server
    finally:
        task.cancel()
        async with asyncio.timeout(10):
            await asyncio.gather(task, return_exceptions=True)


def request(path: str = "/", body: bytes = b"", fields: str = "", method: str = "POST") -> bytes:
    head = f"{method} {path} HTTP/1.1\r\nhost: x\r\ncontent-length: {len(body)}\r\n{fields}\r\n"
    return head.encode() + body


async def ask(server: HttpServer, *pieces: bytes, half_close: bool = False) -> bytes:
    """Send the pieces and return all bytes received until the connection ends."""
    reader, writer = await asyncio.open_connection(server.bound.host, server.bound.port)
    try:
        async with asyncio.timeout(10):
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
    """All requests on one connection at once, with prior knowledge."""
    reader, writer = await asyncio.open_connection(server.bound.host, server.bound.port)
    try:
        return await _http2(reader, writer, paths, body)
    finally:
        writer.close()
        await writer.wait_closed()


async def _http2(
    reader: asyncio.StreamReader,
    writer: asyncio.StreamWriter,
    paths: tuple[str | bytes, ...],
    body: bytes,
) -> list[bytes]:
    connection = H2Connection(H2Configuration(client_side=True))
    connection.initiate_connection()
    answers: dict[int, bytes] = {}
    for path in paths:
        stream = connection.get_next_available_stream_id()
        pseudo = [(":method", "POST"), (":path", path), (":scheme", "http"), (":authority", "x")]
        connection.send_headers(stream, pseudo)
        connection.send_data(stream, body, end_stream=True)
        answers[stream] = b""
    open_streams = set(answers)
    async with asyncio.timeout(10):
        while open_streams:
            writer.write(connection.data_to_send())
            for event in connection.receive_data(await reader.read(65536)):
                match event:
                    case DataReceived(stream_id=stream, data=data):
                        answers[stream] += data
                    case StreamEnded(stream_id=stream) | StreamReset(stream_id=stream):
                        open_streams.discard(stream)
                    case _:
                        pass
    return list(answers.values())
