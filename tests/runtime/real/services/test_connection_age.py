"""Connections to services age out, so that a balancer can give calls to new pods."""

from __future__ import annotations

import pytest

from restate_node.runtime.real.services import pool
from restate_node.runtime.real.services.stream import NEVER_MS, ServiceTransportOptions
from restate_node.runtime.real.services.transport import transport_options
from restate_node.runtime.real.services.tunnel import tunnel_options
from restate_node.runtime.services import (
    EndpointAddress,
)
from restate_node.types.options.invoker import InvokerOptions
from restate_node.types.options.node import NodeOptions
from restate_node.types.options.worker import WorkerOptions
from tests.runtime.real.services.test_service_http2 import (
    POST,
    ServerPlan,
    Services,
    fetch,
    http2_server,
    limited,
    transport,
    until,
)


@limited
async def test_an_old_connection_finishes_its_exchanges() -> None:
    """Goal: its age cuts nothing, and it closes afterwards. How: each connection is old at once."""
    plan = ServerPlan(Services().serve)
    async with (
        http2_server(plan) as uri,
        transport(ServiceTransportOptions(age_ms_max=0)) as client,
    ):
        running = await client.open(EndpointAddress(uri), POST)
        running.send(b"first")
        for _ in range(2):
            await fetch(client, EndpointAddress(uri), POST, body_bytes_max=9)
        assert [connection.opened for connection in plan.connections] == [1, 1, 1]
        running.finish()
        assert (await running.response()).status == 200
        while await running.receive():
            pass
        running.release()
        await until(lambda: client.connection_count == 0)


@pytest.mark.parametrize(("given_ms", "age_ms"), [(0, NEVER_MS), (1, 30_000), (60_000, 60_000)])
def test_the_options_for_balancers(given_ms: int, age_ms: int) -> None:
    """Goal: Restate's meaning of the age, and enough connections for all invocations of a node."""
    invoker = InvokerOptions(http2_max_connection_age_ms=given_ms)
    options = transport_options(NodeOptions(worker=WorkerOptions(invoker=invoker)))
    assert (options.age_ms_max, tunnel_options(options).age_ms_max) == (age_ms, NEVER_MS)
    assert options.http2_connections_max * options.streams_max > options.waiting_exchanges_max


@limited
async def test_only_the_first_connections_take_few_exchanges(monkeypatch) -> None:
    """Goal: many calls do not use up a service's open files. How: 3 + 3 + 14 exchanges."""
    monkeypatch.setattr(pool, "FIRST_CONNECTIONS", 2)
    plan, options = ServerPlan(Services().serve), ServiceTransportOptions(first_streams_max=3)
    async with http2_server(plan) as uri, transport(options) as client:
        exchanges = [await client.open(EndpointAddress(uri), POST) for _ in range(20)]
        assert client.connection_count == 3
        for exchange in exchanges:
            exchange.abort()
