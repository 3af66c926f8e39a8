"""Connections to a service that go silent: new exchanges avoid them, and running ones stay."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing, suppress
from dataclasses import replace
from urllib.parse import urlsplit

import pytest

from restate_node.runtime.real.services.stream import ServiceTransportOptions
from restate_node.runtime.services import (
    EndpointAddress,
    Exchange,
    HttpVersion,
    ServiceTransport,
    ServiceUnreachable,
)
from tests.runtime.contracts.service_sites import Services
from tests.runtime.real.services.test_service_http2 import POST, STALLED, transport
from tests.runtime.service_servers import ServerPlan, http1_server, http2_server, limited
from tests.waiting import until

OPTIONS = ServiceTransportOptions(silence_ms_max=30)


class Relay:
    """Passes the bytes of each connection to a server while that connection's gate is open."""

    def __init__(self, uri: str) -> None:
        self._port = urlsplit(uri).port
        self.gates: list[asyncio.Event] = []
        self.passes_new = True

    def silence(self) -> None:
        for gate in self.gates:
            gate.clear()

    def resume(self) -> None:
        self.passes_new = True
        for gate in self.gates:
            gate.set()

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.gates.append(gate := asyncio.Event())
        if self.passes_new:
            gate.set()

        async def copy(source: asyncio.StreamReader, sink: asyncio.StreamWriter) -> None:
            with closing(sink), suppress(ConnectionError):
                while (data := await source.read(65536)) and await gate.wait():
                    sink.write(data)

        answers, requests = await asyncio.open_connection("127.0.0.1", self._port)
        await asyncio.gather(copy(reader, requests), copy(answers, writer))


@asynccontextmanager
async def relayed(version: HttpVersion) -> AsyncIterator[tuple[EndpointAddress, Relay]]:
    serve = Services().serve
    async with http1_server(serve) as (http1, _), http2_server(ServerPlan(serve)) as http2:
        relay = Relay(http2 if version is HttpVersion.HTTP_2 else http1)
        with closing(await asyncio.start_server(relay.serve, "127.0.0.1", 0)) as server:
            port = server.sockets[0].getsockname()[1]
            yield EndpointAddress(f"http://127.0.0.1:{port}", version), relay
            relay.resume()


async def sent(client: ServiceTransport, address: EndpointAddress) -> Exchange:
    exchange = await client.open(address, POST)
    exchange.finish()
    return exchange


@pytest.mark.parametrize("version", [HttpVersion.HTTP_1_1, HttpVersion.HTTP_2])
@limited
async def test_one_silent_request_replaces_all_idle_connections(version: HttpVersion) -> None:
    """Goal: a firewall that forgets its flows delays one exchange, not one for each connection.
    How: silence three idle connections, and use one.
    """
    options = replace(OPTIONS, streams_max=1)
    async with relayed(version) as (address, relay), transport(options) as client:
        for exchange in [await client.open(address, POST) for _ in range(3)]:
            exchange.finish()
            while await exchange.receive():
                pass
        relay.silence()
        running = await sent(client, address)
        await until(lambda: client.connection_count == 1)
        assert await (await sent(client, address)).receive() == b"0"
        relay.resume()
        assert await running.receive() == b"0"


@limited
async def test_a_silent_connection_takes_no_exchanges_until_it_answers() -> None:
    """Goal: new exchanges move, and the running one gets no earlier deadline. How: silence a
    connection whose handler never answers, so that only a ping can clear it.
    """
    async with relayed(HttpVersion.HTTP_2) as (address, relay), transport(OPTIONS) as client:
        (await client.open(address, STALLED)).finish()
        relay.silence()
        (first,) = client.connections(address)
        await until(lambda: first.is_suspected)
        assert await (await sent(client, address)).receive() == b"0"
        assert not first.is_asking
        relay.resume()
        await until(lambda: first.room)


@pytest.mark.medium
@pytest.mark.parametrize("returns", [True, False])
@limited
async def test_exchanges_wait_for_a_blocked_service(returns: bool) -> None:
    """Goal: a blocked loop costs no attempts and collects no connections, for as long as its
    connection lasts. How: new connections are silent too, for longer than the connect timeout.
    """
    options = replace(OPTIONS, connect_timeout_ms=500)
    async with relayed(HttpVersion.HTTP_2) as (address, relay), transport(options) as client:
        running = await sent(client, address)
        relay.silence()
        relay.passes_new = False
        await until(lambda: client.connections(address)[0].is_suspected)
        waiting = [asyncio.create_task(sent(client, address)) for _ in range(20)]
        await until(lambda: len(relay.gates) >= 3)
        assert client.connection_count == 1 and not any(task.done() for task in waiting)
        if returns:
            relay.resume()
            for exchange in (running, *await asyncio.gather(*waiting)):
                assert await exchange.receive() == b"0"
        else:
            running.abort()
            errors = await asyncio.gather(*waiting, return_exceptions=True)
            assert {type(error) for error in errors} == {ServiceUnreachable}
