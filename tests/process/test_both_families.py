"""A node without an address in its configuration, as `make run` starts it, over IPv4 and IPv6."""

from __future__ import annotations

import json
import socket
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest
import restate
from restate import sessions

from restate_node.runtime.real.sockets.listen_address import free_port
from tests.conventions.sources import ROOT
from tests.process.node_processes import (
    READY_WITHIN_S,
    NodeProcess,
    end,
    eventually,
    http,
    run,
)
from tests.process.sdk_services import serve_application

pytestmark = [pytest.mark.process, pytest.mark.medium]

HOSTS = ("127.0.0.1", "[::1]")

notes = sessions.SessionObject("Notes", migrations=["CREATE TABLE notes (text TEXT)"])


@notes.handler
async def add(ctx: sessions.SessionContext, text: str) -> int:
    await ctx.db.execute("INSERT INTO notes VALUES (?)", [text])
    return len(await ctx.db.query("SELECT * FROM notes"))


class DefaultNode(NodeProcess):
    """Only its directory and its ports are its own."""

    def write_config(self) -> None:
        self.config.write_text(
            f"base-dir = {json.dumps(str(self.data))}\n"
            f"bind-port = {self.fabric_port}\n"
            f"admin.bind-port = {self.admin_port}\n"
            f"ingress.bind-port = {self.ingress_port}\n"
        )


@pytest.fixture
def node(tmp_path: Path) -> Iterator[NodeProcess]:
    started = DefaultNode(
        tmp_path, "node", fabric_port=free_port(), admin_port=free_port(), ingress_port=free_port()
    ).start()
    try:
        yield started.wait_ready()
    finally:
        end([started])


def has_ipv6_loopback() -> bool:
    try:
        socket.create_server(("::1", 0), family=socket.AF_INET6).close()
    except OSError:
        return False
    return True


def first_service() -> restate.Service:
    """That of the services page, from its text."""
    text = (ROOT / "docs/building/services.md").read_text("utf-8")
    names: dict[str, Any] = {}
    exec(text.split("cat > greeter.py <<'END'\n")[1].split("\nEND\n")[0], names)
    return names["greeter"]


@pytest.mark.slow
@pytest.mark.skipif(not has_ipv6_loopback(), reason="no IPv6")
def test_the_first_service_and_a_session_answer(node: NodeProcess) -> None:
    """Goal: all three ports serve both families, and the node calls a service at [::1]. How:
    register it through each family, call both handlers, and list the nodes.
    """
    uri = serve_application(restate.app([first_service(), notes]), host="::1")
    assert uri.startswith("http://[::1]:")

    def register(host: str) -> int:
        body = json.dumps({"uri": uri}).encode()
        return http(f"http://{host}:{node.admin_port}/deployments", body)[0]

    def call(host: str, target: str) -> tuple[int, bytes]:
        return http(f"http://{host}:{node.ingress_port}/{target}", b'"Ada"', READY_WITHIN_S)

    eventually(lambda: register("[::1]") == 201, READY_WITHIN_S, "registered", [node])
    assert register("127.0.0.1") == 200
    with ThreadPoolExecutor() as threads:  # The greeter sleeps for seconds.
        greetings = [threads.submit(call, host, "Greeter/greet") for host in HOSTS]
        assert [call(host, "Notes/one/add") for host in HOSTS] == [(200, b"1"), (200, b"2")]
        for host in HOSTS:
            address = f"http://{host}:{node.fabric_port}"
            listed = run(["restatectl", "--address", address, "nodes", "list"])
            assert listed.code == 0 and "\nN1 " in listed.out, listed
        assert [each.result() for each in greetings] == [(200, b'"Hello Ada"')] * 2
