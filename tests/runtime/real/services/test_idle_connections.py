"""A service closes an HTTP/2 connection without GOAWAY, just when a request leaves."""

from __future__ import annotations

import pytest

from restate_node.runtime.real.services import http2
from restate_node.runtime.services import EndpointAddress, ExchangeBroken, fetch
from tests.runtime.contracts.service_sites import Services
from tests.runtime.real.services.test_service_http2 import POST, STALLED, transport
from tests.runtime.service_servers import ServerPlan, http2_server, limited


@pytest.mark.parametrize("case", ["idle", "new", "busy", "late"])
@limited
async def test_a_connection_that_ends_as_a_request_leaves(monkeypatch, case: str) -> None:
    """Goal: only a request that crosses the close of an idle connection is repeated. How: the
    connection ends before its first write.
    """
    monkeypatch.setattr(http2, "CLOSED_WHILE_IDLE_S", 0 if case == "late" else 60)
    async with http2_server(ServerPlan(Services().serve)) as uri, transport() as client:
        address = EndpointAddress(uri)
        if case == "busy":
            await client.open(address, STALLED)
        elif case != "new":
            await fetch(client, address, POST, b"x", body_bytes_max=9)
        exchange = await client.open(address, POST)
        exchange.send(b"x")
        exchange.finish()
        client.connections(address)[0].connection_lost(None)
        if case == "idle":
            assert (await exchange.response()).status == 200
        else:
            with pytest.raises(ExchangeBroken, match="closed the connection"):
                await exchange.response()
