"""A connection to a last known address ends when the name servers contradict that address."""

from __future__ import annotations

import asyncio
import gc
import socket
from collections.abc import AsyncIterator, Iterator
from contextlib import aclosing, asynccontextmanager, closing
from dataclasses import replace
from unittest.mock import AsyncMock, Mock

import pytest

from restate_node.client.connection.cluster_dialer import ClusterDialer
from restate_node.client.connection.connect_options import NodeAddress
from restate_node.runtime.link.connection import LinkConnection
from restate_node.runtime.real import resolver
from restate_node.runtime.real.objects.s3_client import S3Client
from restate_node.runtime.real.resolver import close_if_outdated, getaddrinfo
from restate_node.runtime.real.services import connector
from restate_node.runtime.real.services.stream import ServiceTransportOptions
from restate_node.runtime.services import EndpointAddress, HttpVersion, ServiceError
from tests.runtime.contracts.s3_service import OPTIONS
from tests.runtime.contracts.service_sites import Services
from tests.runtime.real.services.test_service_http2 import STALLED, transport
from tests.runtime.service_servers import ServerPlan, http1_server, http2_server, limited
from tests.runtime.slow_names import SlowNames, slow_names
from tests.waiting import until

OUTAGE = socket.gaierror(socket.EAI_AGAIN, "try again")
NO_SUCH_NAME = socket.gaierror(socket.EAI_NONAME, "no such name")


@pytest.fixture
def names(monkeypatch: pytest.MonkeyPatch) -> Iterator[SlowNames]:
    monkeypatch.setattr(resolver, "SLOW_S", 0.01)
    monkeypatch.setattr(resolver, "RECHECK_S", 0.001)
    with slow_names() as names:
        yield names


async def remember(names: SlowNames, host: str, port: int) -> None:
    names.answer.set()
    await getaddrinfo(host, port, type=socket.SOCK_STREAM)
    names.answer.clear()


async def further_lookups(names: SlowNames) -> None:
    asked = len(names.asked)
    await until(lambda: len(names.asked) > asked + 2)


@asynccontextmanager
async def service(
    names: SlowNames, host: str, version: HttpVersion
) -> AsyncIterator[tuple[EndpointAddress, Services]]:
    """A service whose name the resolver has seen."""
    services = Services()
    async with (
        http1_server(services.serve) as (http1, _),
        http2_server(ServerPlan(services.serve)) as http2,
    ):
        uri = http2 if version is HttpVersion.HTTP_2 else http1
        await remember(names, host, int(uri.rpartition(":")[2]))
        yield EndpointAddress(uri.replace("127.0.0.1", host), version), services


@pytest.mark.parametrize("version", [HttpVersion.HTTP_1_1, HttpVersion.HTTP_2])
@pytest.mark.parametrize("answer", ["same", "moved", "gone"])
@limited
async def test_the_first_answer_after_an_outage_decides(
    names: SlowNames, version: HttpVersion, answer: str
) -> None:
    """Goal: the outage ends no exchange, and only a contradiction does. How: a stalled exchange."""
    async with (
        service(names, "a.test", version) as (address, services),
        transport(ServiceTransportOptions()) as client,
    ):
        names.error = OUTAGE
        exchange = await client.open(address, STALLED)
        exchange.finish()
        await further_lookups(names)
        assert client.connection_count == 1
        names.addresses = ["127.0.0.2", "127.0.0.1"] if answer == "same" else ["127.0.0.2"]
        names.error = NO_SUCH_NAME if answer == "gone" else None
        await until(lambda: not resolver._rechecks)
        services.let_go.set()
        if answer == "same":
            assert await exchange.receive() == b"0"
            return
        assert client.connection_count == 0
        with pytest.raises(ServiceError, match=r"DNS no longer has the address 127\.0\.0\.1"):
            await exchange.receive()


@limited
async def test_a_late_answer_closes_the_connection(
    names: SlowNames, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Goal: no outage is needed. How: one lookup takes longer than the node waits."""
    monkeypatch.setattr(connector, "PATIENCE_S", 0.01)
    async with (
        service(names, "slow.test", HttpVersion.HTTP_2) as (address, _),
        transport(ServiceTransportOptions()) as client,
    ):
        await client.open(address, STALLED)
        names.addresses = ["127.0.0.2"]
        names.answer.set()
        await until(lambda: client.connection_count == 0)


@limited
async def test_slow_name_servers_are_waited_for_until_they_fail(names: SlowNames) -> None:
    """Goal: a patient caller gets the new address, and an outage delays it only once. How: an
    impatient caller shows that the lookup counts as slow.
    """
    await remember(names, "slow.test", 80)
    names.addresses = ["127.0.0.2"]

    async def ips(patience_s: float) -> set[str]:
        found = await getaddrinfo("slow.test", 80, type=socket.SOCK_STREAM, patience_s=patience_s)
        return resolver.ips_of(found)

    patient = asyncio.create_task(ips(3600))
    assert await ips(0) == {"127.0.0.1"}
    names.answer.set()
    assert await patient == {"127.0.0.2"}
    names.error = OUTAGE
    assert await ips(3600) == {"127.0.0.2"}
    names.answer.clear()
    assert await ips(3600) == {"127.0.0.2"}


async def test_no_lookups_are_repeated_for_nobody(names: SlowNames) -> None:
    """Goal: a long outage keeps no connection in memory. How: drop the only one."""
    await getaddrinfo("a.test", 80)
    names.error, connection = OUTAGE, Mock()
    close_if_outdated(await getaddrinfo("a.test", 80), ["127.0.0.1"], connection, print)
    await further_lookups(names)
    del connection
    gc.collect()
    await until(lambda: not resolver._rechecks)


@pytest.mark.parametrize("has_tls", [False, True])
async def test_a_worker_leaves_an_outdated_address(
    names: SlowNames, monkeypatch: pytest.MonkeyPatch, has_tls: bool
) -> None:
    """Goal: unless TLS has checked the node. How: a join that succeeds during an outage."""
    await remember(names, "a.test", 9072)
    link, closed = Mock(), Mock()
    monkeypatch.setattr(ClusterDialer, "_join_at", AsyncMock(return_value=link))
    monkeypatch.setattr(LinkConnection, "close", closed)
    dialer = ClusterDialer(Mock(addresses=(NodeAddress("a.test", 9072, has_tls),)), "shop")
    names.error = OUTAGE
    async with aclosing(dialer._direct_dials(Mock(), [])) as dials:
        assert await (await anext(dials))() is link
    names.addresses, names.error = ["127.0.0.2"], None
    await until(lambda: not resolver._rechecks)
    assert closed.called != has_tls


@pytest.mark.medium
@limited
async def test_s3_leaves_an_outdated_address(names: SlowNames) -> None:
    """Goal: the next request goes to the new address. How: a store that closes only the first
    connection, so that the second one is opened during the outage.
    """
    ended = asyncio.Queue[None]()

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer):
            await reader.readuntil(b"\r\n\r\n")
            header = b"" if names.error else b"connection: close\r\n"
            writer.write(b"HTTP/1.1 200 OK\r\n%bcontent-length: 0\r\n\r\n" % header)
            await reader.read()
        ended.put_nowait(None)

    with closing(await asyncio.start_server(serve, "127.0.0.1", 0)) as server:
        url = f"http://s3.test:{server.sockets[0].getsockname()[1]}"
        client = S3Client(replace(OPTIONS, aws_endpoint_url=url))
        try:
            for names.error in (None, OUTAGE):
                await client.run(lambda s3: s3.head_bucket(Bucket="b"))
            await ended.get()
            await further_lookups(names)
            names.addresses, names.error = ["127.0.0.2"], None
            await ended.get()
            with pytest.raises(Exception, match="Could not connect"):
                await client.run(lambda s3: s3.head_bucket(Bucket="b"))
        finally:
            await client.close()
