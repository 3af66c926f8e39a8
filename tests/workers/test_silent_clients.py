"""Clients of the workers' port that wait for the node, or leave before their handshake."""

from __future__ import annotations

import socket
import ssl
from pathlib import Path

import pytest
from h2 import events
from h2.config import H2Configuration
from h2.connection import H2Connection

from restate_node.types.workers.link import MAGIC
from tests.access.guarded_node import WITHIN_S, logged, running, token, wait_for_line
from tests.ports import HOST, free_ports
from tests.workers.test_tunnels import MANIFEST, MANIFEST_TYPE
from tests.workers.tunnel_site import tunnel_site

pytestmark = [pytest.mark.process, pytest.mark.slow]

EARLY_END = "ended before its handshake"


def test_a_tunnel_that_waits_for_the_node(tmp_path: Path) -> None:
    """Goal: it connects, and a failed start of TLS is logged. How: like Go's tunnel, the worker
    sends nothing before the first request, and ends its response only after the verdict.
    """
    server = H2Connection(H2Configuration(client_side=False, header_encoding="utf-8"))
    server.initiate_connection()
    said = {"authorization": f"Bearer {token('shop')}", "environment-id": "env_shop"}
    paths: list[str] = []

    def answer(event: events.Event) -> None:
        if isinstance(event, events.TrailersReceived):
            server.end_stream(event.stream_id)
        elif isinstance(event, events.RequestReceived):
            paths.append(next(str(value) for name, value in event.headers if name == ":path"))
            fields = [MANIFEST_TYPE] if paths[1:] else [*said.items(), ("tunnel-name", "shop-v1")]
            server.send_headers(event.stream_id, [(":status", "200"), *fields])
            if paths[1:]:
                server.send_data(event.stream_id, MANIFEST, end_stream=True)

    with tunnel_site(tmp_path) as site:
        trust, address = ssl.create_default_context(cafile=tmp_path / "ca.pem"), (HOST, site.port)
        plain = socket.create_connection(address, WITHIN_S)
        with trust.wrap_socket(plain, server_hostname=HOST) as connection:
            while len(paths) < 2:
                data = connection.recv(65536)
                assert data, "the node has closed the connection"
                for event in server.receive_data(data):
                    answer(event)
                if paths:
                    connection.sendall(server.data_to_send())
            wait_for_line(site.node, "worker connected", "connect://shop-v1")
        assert not logged(site.node, EARLY_END)
        with socket.create_connection(address) as plain, pytest.raises(ssl.SSLError):
            trust.wrap_socket(plain, server_hostname="another.test")
        wait_for_line(site.node, EARLY_END, "TLS")


@pytest.mark.parametrize(
    ("head", "reason"),
    [
        (b"", "has not shown its protocol"),
        (MAGIC, "sent no credentials"),
        (b"POST / HTTP/1.1\r\n\r\n", "no worker"),
    ],
)
def test_early_ends_are_logged_once(tmp_path: Path, head: bytes, reason: str) -> None:
    """Goal: one line has address and reason, however many connections end. How: twenty end."""
    (port,) = free_ports(1)
    with running(tmp_path, f"workers.bind-port = {port}") as node:
        for _ in range(20):
            with socket.create_connection((HOST, port), WITHIN_S) as connection:
                connection.sendall(head)
                connection.shutdown(socket.SHUT_WR)
                while connection.recv(4096):
                    pass
        wait_for_line(node, EARLY_END, reason, HOST)
        assert len(logged(node, EARLY_END)) == 1
