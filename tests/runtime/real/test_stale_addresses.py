"""While DNS fails, only a caller that verifies its peer uses the last known address."""

from __future__ import annotations

import socket
from collections.abc import Iterator
from contextlib import aclosing
from unittest.mock import AsyncMock, Mock

import pytest

from restate_node.client.connection.cluster_dialer import ClusterDialer
from restate_node.client.connection.connect_options import NodeAddress
from restate_node.runtime.real.resolver import getaddrinfo
from restate_node.runtime.real.services.stream import ServiceTransportOptions
from restate_node.runtime.services import EndpointAddress, HttpVersion, ServiceError
from tests.runtime.contracts.service_sites import Services
from tests.runtime.real.services.test_service_http2 import STALLED, transport
from tests.runtime.service_servers import http1_server, limited
from tests.runtime.slow_names import SlowNames, slow_names

OUTAGE = socket.gaierror(socket.EAI_AGAIN, "try again")


@pytest.fixture
def names() -> Iterator[SlowNames]:
    with slow_names() as names:
        names.answer.set()
        yield names


@limited
async def test_a_plaintext_service_waits_for_dns(names: SlowNames) -> None:
    """Goal: no call reaches whoever has the address now, and a running one goes on. How: an outage
    begins during a stalled exchange.
    """
    services = Services()
    async with (
        http1_server(services.serve) as (uri, _),
        transport(ServiceTransportOptions()) as client,
    ):
        address = EndpointAddress(uri.replace("127.0.0.1", "a.test"), HttpVersion.HTTP_1_1)
        running = await client.open(address, STALLED)
        running.finish()
        names.error = OUTAGE
        with pytest.raises(ServiceError, match="try again"):
            await client.open(address, STALLED)
        services.let_go.set()
        assert await running.receive() == b"0"


@pytest.mark.parametrize("has_tls", [False, True])
async def test_a_worker_needs_tls_for_a_stale_address(
    names: SlowNames, monkeypatch: pytest.MonkeyPatch, has_tls: bool
) -> None:
    """Goal: its token reaches no other cluster. How: the addresses that it dials in an outage."""
    await getaddrinfo("a.test", 9072, type=socket.SOCK_STREAM)
    monkeypatch.setattr(ClusterDialer, "_join_at", AsyncMock())
    dialer = ClusterDialer(Mock(addresses=(NodeAddress("a.test", 9072, has_tls),)), "shop")
    names.error = OUTAGE
    async with aclosing(dialer._direct_dials(Mock(), [])) as dials:
        assert len([dial async for dial in dials]) == has_tls
