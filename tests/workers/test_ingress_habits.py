"""What firewalls, gateways and balancers demand of a worker's connection."""

from __future__ import annotations

import asyncio
from contextlib import closing

import pytest
from wsproto import ConnectionType, WSConnection, events

import restate_node
from restate_node.client.connection import cluster_dialer, happy_eyeballs
from restate_node.client.connection.cluster_sockets import retry_after_s
from restate_node.runtime.link.websocket import WebSocket
from tests.ports import HOST, free_ports
from tests.waiting import until


def test_a_gateway_gets_a_user_agent_and_small_messages() -> None:
    """Goal: none reaches 64 KiB. How: parse the upgrade and a large write."""
    worker, gateway = WebSocket(is_client=True), WSConnection(ConnectionType.SERVER)
    gateway.receive_data(worker.upgrade_request(HOST, "/"))
    assert dict(next(gateway.events()).extra_headers)[b"user-agent"].startswith(b"restate-node/")
    worker.decode(gateway.send(events.AcceptConnection()), print)
    gateway.receive_data(worker.encode(data := bytes(range(256)) * 1000))
    messages = list(gateway.events())
    assert all(one.message_finished and len(one.data) < 65_535 for one in messages)
    assert b"".join(one.data for one in messages) == data


async def test_a_silent_balancer_is_dialled_again(monkeypatch: pytest.MonkeyPatch) -> None:
    """Goal: while the first dial is open. How: only its second backend answers."""
    monkeypatch.setattr(happy_eyeballs, "REDIAL_DELAY_S", 0)
    backends = iter([asyncio.Event().wait(), asyncio.sleep(0, "link")])

    async def dials():
        yield lambda: next(backends, asyncio.Future())

    assert await asyncio.wait_for(happy_eyeballs.first_link(dials(), []), 30) == "link"


@pytest.mark.parametrize(
    ("status", "header", "seconds"),
    [
        (503, "", 0),
        (503, "7", 7),
        (503, "86400", 300),
        (503, "Fri, 01 Jan 2100 00:00:00 GMT", 300),
        (429, "Sat, 01 Jan 2000 00:00:00 GMT", 0),
        (429, "soon", 3),
        (407, "", 60),
    ],
)
def test_the_pause_after_a_refusal(status: int, header: str, seconds: float) -> None:
    """Goal: the server's wish, within a bound. How: a table."""
    assert retry_after_s(status, header) == seconds


async def test_retry_after_spares_only_its_address() -> None:
    """Goal: the other one is dialled again meanwhile. How: two paths of one refusing server."""
    (port,), paths = free_ports(1), []

    async def refuse(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer):
            path = (await reader.readuntil(b"\r\n\r\n")).split()[1]
            writer.write(b"HTTP/1.1 503 Busy\r\nRetry-After: %b\r\n\r\n" % path.strip(b"/"))
            paths.append(path)

    addresses = [f"http://{HOST}:{port}/{seconds}" for seconds in (0, 100)]
    async with (
        await asyncio.start_server(refuse, HOST, port),
        restate_node.connect(None, addresses, lazy=True),
    ):
        await until(lambda: paths.count(b"/0/") >= 3)
    assert paths.count(b"/100/") == 1


async def test_retry_after_costs_no_lease(monkeypatch: pytest.MonkeyPatch) -> None:
    """Goal: a worker that has just lost its link dials on. How: count the refusals."""
    monkeypatch.setattr(cluster_dialer, "LEASE_S", 600)
    (port,), dials = free_ports(1), []

    async def refuse(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer):
            dials.append(await reader.readuntil(b"\r\n\r\n"))
            writer.write(b"HTTP/1.1 503 Busy\r\nRetry-After: 300\r\n\r\n")

    async with (
        await asyncio.start_server(refuse, HOST, port),
        restate_node.connect(None, f"http://{HOST}:{port}", lazy=True) as node,
    ):
        node._link._dialer.report_loss(None)
        await until(lambda: len(dials) >= 3)
