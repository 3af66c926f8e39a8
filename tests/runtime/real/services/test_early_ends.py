"""Responses that end before their request, or before their reader has caught up."""

from __future__ import annotations

import asyncio
import socket
import ssl
import threading
from pathlib import Path

import pytest
import uvloop

from restate_node.runtime.real.services.stream import ServiceTransportOptions
from restate_node.runtime.real.services.transport import RealServiceTransport
from restate_node.runtime.services import EndpointAddress, HttpVersion, RequestHead, fetch
from restate_node.runtime.simulated.services import ServiceCall
from restate_node.runtime.trust_store import client_context
from tests.runtime.authority import Authority
from tests.runtime.contracts.service_sites import Services
from tests.runtime.real.services.test_service_http2 import transport
from tests.runtime.service_servers import ServerPlan, http2_server, limited, scripted_server
from tests.waiting import WAIT_S_MAX, until

POST = RequestHead("POST", "/")
WINDOW_BYTES = 65_535
SMALL_WINDOW = ServiceTransportOptions(stream_window_bytes=WINDOW_BYTES)


@pytest.mark.parametrize(
    ("status", "end", "resets"),
    [(429, "release", 1), (429, "abort", 1), (200, "abort", 1), (200, "release", 0)],
)
@limited
async def test_only_a_release_ends_an_answered_request(status: int, end: str, resets: int) -> None:
    """Goal: hypercorn gets no DATA after a refusal, and Netty no reset after an invocation. How: a
    service answers at once; the caller sends more, and ends the exchange.
    """
    calls: list[ServiceCall] = []

    async def answer(call: ServiceCall) -> None:
        calls.append(call)
        call.start(status)

    async with http2_server(plan := ServerPlan(answer)) as uri, transport() as client:
        exchange = await client.open(EndpointAddress(uri), POST)
        assert await exchange.receive() == b""
        exchange.send(b"more")
        assert exchange.unsent_bytes == 0
        getattr(exchange, end)()
        await fetch(client, EndpointAddress(uri), RequestHead("GET", "/"), body_bytes_max=0)
        [server] = plan.connections
        assert (server.reset_count, server.library.open_inbound_streams) == (resets, 0)


@limited
async def test_a_head_waits_for_the_first_bytes() -> None:
    """Goal: hypercorn cannot refuse a small request before all of it has arrived. How: other
    exchanges pass one that has sent nothing; then the service goes away.
    """
    async with http2_server(plan := ServerPlan(Services().serve)) as uri, transport() as client:
        address, get = EndpointAddress(uri), RequestHead("GET", "/passing")
        first, second = [await client.open(address, RequestHead("POST", "/echo")) for _ in "12"]
        await fetch(client, address, get, body_bytes_max=0)
        assert plan.paths == ["/passing"] and client.connections(address)[0].room == 98
        second.send(b"second")
        assert await second.receive() == b"second"
        plan.connections[0].goaway(2**31 - 1)
        await until(lambda: not client.connections(address)[0].room)
        first.send(b"first")
        assert await first.receive() == b"first"
        assert [connection.opened for connection in plan.connections] == [2, 1]


@pytest.mark.parametrize("version", [HttpVersion.HTTP_1_1, HttpVersion.HTTP_2])
@limited
async def test_a_refusal_frees_the_sender(version: HttpVersion) -> None:
    """Goal: the caller gets to read a 413, also one without an end. How: a service that takes only
    the beginning of 32 MB.
    """
    done = asyncio.Event()

    async def in_http2(call: ServiceCall) -> None:
        call.start(413)
        await done.wait()

    async def in_http1(_: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(b"HTTP/1.1 413 Too large\r\ncontent-length: 9\r\n\r\n")
        await done.wait()
        writer.transport.abort()

    async with (
        http2_server(ServerPlan(in_http2)) as uri,
        await asyncio.start_server(in_http1, "127.0.0.1", 0) as server,
        transport() as client,
    ):
        if version is HttpVersion.HTTP_1_1:
            uri = f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}"
        exchange = await client.open(EndpointAddress(uri, version), POST)
        for _ in range(2):
            exchange.send(bytes(16_000_000))
            await exchange.drained()
        assert (await exchange.response()).status == 413
        assert exchange.unsent_bytes < 17_000_000
        done.set()


@limited
async def test_an_early_answer_may_close_its_connection() -> None:
    """Goal: no further request goes there. How: end the request after `connection: close`."""
    answer = b"HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length: 0\r\n\r\n"
    async with scripted_server(answer, then="stay") as uri, transport() as client:
        exchange = await client.open(EndpointAddress(uri, HttpVersion.HTTP_1_1), POST)
        assert await exchange.receive() == b""
        assert client.connection_count == 0


@limited
async def test_a_large_answer_leaves_its_connection_readable() -> None:
    """Goal: the next call gets its answer. How: the last byte of an answer fills the window."""
    head = b"HTTP/1.1 200 OK\r\ncontent-length: %d\r\n\r\n"
    answers = head % WINDOW_BYTES + bytes(WINDOW_BYTES), head % 2 + b"ok"
    async with scripted_server(*answers) as uri, transport(SMALL_WINDOW) as client:
        address = EndpointAddress(uri, HttpVersion.HTTP_1_1)
        (await client.open(address, POST)).finish()
        await until(lambda: client.connections(address)[0].room)
        assert (await fetch(client, address, POST, body_bytes_max=9)).body == b"ok"


@pytest.mark.parametrize("run", [uvloop.run, asyncio.run], ids=["uvloop", "asyncio"])
def test_tls_keeps_the_end_of_a_paused_answer(tmp_path: Path, run) -> None:
    """Goal: a step with a large result runs once. How: the last bytes, and the end of the
    connection, arrive while the caller has a whole window to read.
    """
    authority, security = Authority(tmp_path), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    security.load_cert_chain(*authority.sign("service"))
    is_paused = threading.Event()

    def serve(listener: socket.socket) -> None:
        with security.wrap_socket(listener.accept()[0], server_side=True) as connection:
            connection.recv(65_536)
            head = b"HTTP/1.1 200 OK\r\ncontent-length: %d\r\n\r\n" % (WINDOW_BYTES + 3)
            connection.sendall(head + bytes(WINDOW_BYTES))
            is_paused.wait(WAIT_S_MAX)
            connection.sendall(b"end")

    async def call(listener: socket.socket) -> bytes:
        serving = asyncio.ensure_future(asyncio.to_thread(serve, listener))
        client = RealServiceTransport(
            SMALL_WINDOW, security=lambda: client_context(str(authority.file))
        )
        uri = f"https://127.0.0.1:{listener.getsockname()[1]}"
        exchange = await client.open(address := EndpointAddress(uri, HttpVersion.HTTP_1_1), POST)
        exchange.finish()
        await until(lambda: client.connections(address)[0]._reading_paused)
        is_paused.set()
        await serving
        await asyncio.sleep(0.05)  # Turns in which the loop may read ahead.
        body = b""
        while piece := await exchange.receive():
            body += piece
        await client.close()
        await asyncio.sleep(0.01)
        return body

    with socket.create_server(("127.0.0.1", 0)) as listener:
        assert run(call(listener)) == bytes(WINDOW_BYTES) + b"end"
