"""Which node `restate-ingest` sends to."""

from __future__ import annotations

import socket

from restate_node.tools.ingest.cluster import IngressConnections, open_channel
from tests.tools.ctl.ctl_fake_node import FakeNode


async def test_a_slow_connection_delays_no_other() -> None:
    """Goal: the second address gets the call. How: the first never finishes connecting."""
    with socket.create_server(("127.0.0.1", 0)) as silent:
        async with (
            FakeNode() as node,
            open_channel(f"http://127.0.0.1:{silent.getsockname()[1]}") as slow,
            open_channel(node.address) as fast,
        ):
            cluster = IngressConnections([slow, fast])
            assert await cluster.next_channel(cluster.channels()) is fast
