"""A server that stops loses no request of a client that follows the protocol."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import AsyncIterator
from dataclasses import dataclass

import pytest

from restate_node.runtime.real.http import server as server_module
from restate_node.runtime.real.http.http2_codes import ErrorCode
from restate_node.runtime.real.http.http2_frames import ANY_STREAM
from restate_node.runtime.real.http.server import HttpServer, HttpServerOptions, ShutdownHooks
from tests.runtime.real.http.http_world import (
    HERE,
    Recorder,
    error_answer,
    http1,
    http2_client,
    request,
)
from tests.waiting import WAIT_S_MAX

HOUR_S = 3600


@dataclass
class Port:
    """A server whose requests have an hour to end."""

    recorder: Recorder
    server: HttpServer
    task: asyncio.Task[None]
    stopping: asyncio.Event

    async def connect(self) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        return await asyncio.open_connection(self.server.bound.host, self.server.bound.port)

    async def begin_stop(self) -> None:
        self.task.cancel()
        await self.stopping.wait()

    async def stopped(self) -> bool:
        await asyncio.wait([self.task], timeout=WAIT_S_MAX)
        return self.task.cancelled()


@pytest.fixture
async def port() -> AsyncIterator[Port]:
    recorder, stopping = Recorder(), asyncio.Event()
    options, notices = HttpServerOptions(drain_s=HOUR_S), ShutdownHooks(stopping.set)
    server = HttpServer("test", recorder, error_answer, HERE, None, options, notices)
    task = asyncio.ensure_future(server.run())
    await server.started.wait()
    yield Port(recorder, server, task, stopping)
    task.cancel()
    await asyncio.wait([task])


async def test_open_requests_end_and_new_connections_are_refused(port: Port) -> None:
    """Goal: a proxy may try another node, and keeps its calls. How: stop during a call."""
    asking = asyncio.ensure_future(http1(port.server, "/slow"))
    await port.recorder.entered.wait()
    await port.begin_stop()
    with pytest.raises(ConnectionRefusedError):
        await port.connect()
    port.recorder.let_go.set()
    assert await asking == b"1.1 0 " and await port.stopped()


async def test_clients_of_http2_get_goaway_first(port: Port) -> None:
    """Goal: no stream is reset, also not one that crosses the GOAWAY; the last GOAWAY names the
    last stream. How: a request before the stop and one after it.
    """
    async with http2_client(port.server) as client:
        before = client.request("/slow")
        client.flush()
        await port.recorder.entered.wait()
        await port.begin_stop()
        await client.until(lambda: client.goaways)
        assert (await client.answer("/?crossing")).body == b"2 0 crossing"
        port.recorder.let_go.set()
        assert (await client.answers(before))[0].body == b"2 0 "
        await client.until(lambda: client.is_closed)
    assert client.goaways == [(ANY_STREAM, ErrorCode.NO_ERROR), (3, ErrorCode.NO_ERROR)]


async def test_a_connection_in_use_is_closed_with_a_response(
    port: Port, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Goal: the end of a pooled connection does not cross a request. How: use it before the
    stop and during it.
    """
    monkeypatch.setattr(server_module, "QUIET_S", HOUR_S)
    reader, writer = await port.connect()
    writer.write(request("/?first"))
    assert b"connection: close" not in await reader.readuntil(b"first")
    await port.begin_stop()
    writer.write(request("/?second"))
    answer = await reader.read()
    writer.close()
    assert b"connection: close" in answer and answer.endswith(b"second")
    assert await port.stopped()


async def test_connections_in_the_backlog_are_served(
    port: Port, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Goal: a request is not lost because the server has not accepted its connection. How: more
    connections than a turn accepts, which stay silent until the stop.
    """
    monkeypatch.setattr(server_module, "QUIET_S", HOUR_S)
    address = port.server.bound.host, port.server.bound.port
    sockets = [socket.create_connection(address) for _ in range(150)]
    await port.begin_stop()
    for connected in sockets:
        reader, writer = await asyncio.open_connection(sock=connected)
        writer.write(request())
        assert (await reader.read()).endswith(b"1.1 0 ")
        writer.close()
    assert await port.stopped()


async def test_idle_clients_do_not_delay_a_stop(port: Port) -> None:
    """Goal: only requests get the time. How: a silent client, and two idle ones."""
    (_, silent), (reader, writer) = await port.connect(), await port.connect()
    writer.write(request("/?first"))
    await reader.readuntil(b"first")
    async with http2_client(port.server) as client:
        await client.answer("/")
        await port.begin_stop()
        assert await port.stopped() and await reader.read() == b""
    silent.close()
    writer.close()
