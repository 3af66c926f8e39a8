"""`restate_node.connect` with a real node, TLS and tokens."""

from __future__ import annotations

import asyncio
import json
import select
import signal
import socket
import subprocess
import sys
import threading
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any
from unittest.mock import AsyncMock

import pytest
import restate

import restate_node
from restate_node.client.connection import cluster_dialer, cluster_sockets
from restate_node.client.connection.cluster_dialer import ClusterDialer
from restate_node.embedding import (
    ConfigurationError,
    EmbeddingError,
    NotSentError,
    OutcomeUnknownError,
)
from restate_node.types.workers.link import SILENT_S_MAX
from tests.access.guarded_node import ENTRIES, entry, running, token, wait_for_line, write_tokens
from tests.ports import free_ports
from tests.process.node_processes import NodeProcess
from tests.runtime.authority import Authority
from tests.runtime.slow_names import slow_names
from tests.waiting import WAIT_S_MAX, until
from tests.workers.shop_app import ONE_ATTEMPT, Steps

SHOP = entry("shop", "serve", "invoke", application="shop")
RENEWED = entry("renewed", "serve", "invoke")


@dataclass(frozen=True)
class Site:
    node: NodeProcess
    port: int
    ca_file: Path

    def connect(self, app: Any, **given: Any) -> Any:
        usual = {"name": "shop", "version": "v1", "token": token("shop"), "ca_file": self.ca_file}
        address = given.pop("address", f"https://127.0.0.1:{self.port}")
        return restate_node.connect(app, address, **usual | given)


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    directory, (port,) = tmp_path_factory.mktemp("workers"), free_ports(1)
    Authority(directory).sign("n1")
    lines = [
        write_tokens(directory, (*ENTRIES, SHOP, RENEWED)),
        'auth.mode = "off"',
        f"workers.bind-port = {port}",
        'workers.tls-mode = "require"',
        f"tls.cert-file = {json.dumps(str(directory / 'n1.pem'))}",
        f"tls.key-file = {json.dumps(str(directory / 'n1.key'))}",
    ]
    with running(directory, *lines) as node:
        yield Site(node, port, directory / "ca.pem")


@pytest.mark.parametrize(
    ("given", "expected"),
    [
        ({"address": "restate:9072"}, "write it as https://restate.internal:9072"),
        ({"address": []}, "is not the address of a workers' port"),
        ({"address": "http://me:secret@host:1"}, "must not contain credentials"),
        ({"request_timeout_s": 0}, "give seconds above 0"),
        ({"name": None}, "add name='shop'"),
        ({"name": "my shop"}, "is not a name for an application"),
        ({"token": ""}, "token= has no token"),
        ({"token": "a", "token_file": "b"}, "not both"),
        ({"token_file": "missing"}, "cannot be read"),
        ({"ca_file": __file__}, "give a PEM file"),
    ],
)
def test_bad_arguments(given: dict[str, Any], expected: str) -> None:
    """Goal: each gets its remedy before any connection. How: a table."""
    given = {"address": "https://127.0.0.1:1", "name": "shop"} | given
    with pytest.raises(ConfigurationError, match=expected):
        restate_node.connect(Steps().app("x"), **given)


@pytest.mark.process
def test_both_forms_serve_over_tls(site: Site) -> None:
    """Goal: the plain case, with a dead address in the list. How: a blocking worker, and a
    caller with asyncio that sends a large value.
    """
    addresses = [f"https://127.0.0.1:{port}" for port in (*free_ports(1), site.port)]

    async def call(text: str) -> str:
        async with site.connect(None) as node:
            return await node.request("POST", "/Shop/echo", text)

    with site.connect(Steps().app("worker"), address=addresses) as node:
        assert node.request("POST", "/Shop/work", ["step", 0]) == "worker"
        assert asyncio.run(call(large := "x" * 3_000_000)) == large
    wait_for_line(site.node, "audit", "register_worker", "connect://shop/v1", "who=shop")


@pytest.mark.process
async def test_slow_names_do_not_delay_a_join(site: Site, monkeypatch) -> None:
    """Goal: the good address is used at once. How: twenty other names never resolve."""
    monkeypatch.setattr(cluster_dialer, "RESOLVE_S_MAX", 600)
    hosts = [*(f"slow-{number}.test" for number in range(20)), "127.0.0.1"]
    addresses = [f"https://{host}:{site.port}" for host in hosts]
    with slow_names() as names:
        async with asyncio.timeout(WAIT_S_MAX), site.connect(None, address=addresses):
            assert len(names.asked) == 20


@pytest.mark.process
async def test_a_silent_address_delays_no_other(site: Site, monkeypatch) -> None:
    """Goal: the join does not wait for its timeout. How: dial a port that never answers first."""
    monkeypatch.setattr(cluster_sockets, "CONNECT_S_MAX", 600)
    with socket.create_server(("127.0.0.1", 0)) as silent:
        ports = silent.getsockname()[1], site.port
        targets = [(socket.AF_INET, socket.SOCK_STREAM, 0, "", ("127.0.0.1", one)) for one in ports]
        monkeypatch.setattr(cluster_dialer, "_resolve", AsyncMock(return_value=targets))
        monkeypatch.setattr(ClusterDialer, "_shuffled", lambda _, items: items)
        async with asyncio.timeout(WAIT_S_MAX), site.connect(None):
            assert select.select([silent], [], [], 0)[0], "it was dialled"


@pytest.mark.slow
@pytest.mark.process
async def test_mistakes_get_one_line(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    """Goal: with the remedy. How: a wrong token, name, authority, scheme and port."""
    monkeypatch.setattr(ClusterDialer, "connect_timeout_s", 0)
    plain = {"ca_file": None}
    for given, expected in (
        ({"token": "wrong"}, "the token is not known"),
        ({"name": "other"}, "serve for the application other"),
        (plain, "is not trusted"),
        (plain | {"address": f"http://127.0.0.1:{site.port}"}, "write https://"),
        (plain | {"address": site.node.ingress}, "workers.bind-port"),
        ({"address": site.node.ingress.replace("http", "https")}, "does not use TLS"),
        ({"address": f"https://127.0.0.1:{free_ports(1)[0]}"}, "cannot reach"),
    ):
        with pytest.raises(EmbeddingError, match=expected) as caught:
            await site.connect(Steps().app("x"), **given).__aenter__()
        assert "\n" not in str(caught.value)
    wait_for_line(site.node, "request refused", "port=workers", "was revoked")


@pytest.mark.process
@pytest.mark.slow
async def test_a_blocked_loop_and_a_renewed_token(site: Site, tmp_path: Path) -> None:
    """Goal: neither ends the link. How: a handler with one attempt blocks the loop for longer
    than a worker may be silent, after its first token was renewed and revoked.
    """
    blocker = restate.Service("Blocker", invocation_retry_policy=ONE_ATTEMPT)

    @blocker.handler()
    async def block(ctx: restate.Context) -> str:
        threading.Event().wait(SILENT_S_MAX + 3)
        return "done"

    (file := tmp_path / "token").write_text(f"{token('shop')}\n")
    async with site.connect(restate.app([blocker]), token=None, token_file=file) as node:
        file.write_text(f"\ufeff{token('renewed')}\r\n")
        write_tokens(site.node.directory, (*ENTRIES, RENEWED))
        await asyncio.to_thread(wait_for_line, site.node, "tokens reloaded")
        assert await node.client.service_call(block, None) == "done"
    write_tokens(site.node.directory, (*ENTRIES, SHOP, RENEWED))
    await asyncio.to_thread(wait_for_line, site.node, "tokens reloaded", count=2)


@pytest.mark.process
async def test_the_log_tells_of_the_return(site: Site, caplog: pytest.LogCaptureFixture) -> None:
    """Goal: its last line is not that of a loss that is over. How: close the link."""
    async with site.connect(None) as node:
        node._link._state.value.close()
        await until(lambda: "the link to the cluster is open again" in caplog.messages)


@pytest.mark.slow
@pytest.mark.process
async def test_a_lazy_block_raises_in_its_requests(site: Site, tmp_path: Path) -> None:
    """Goal: it begins without a cluster, and serves without a call once it is admitted."""
    closed = f"https://127.0.0.1:{free_ports(1)[0]}"
    with (
        site.connect(None, address=closed, lazy=True, request_timeout_s=0.1) as blocking,
        pytest.raises(NotSentError, match=r"request_timeout_s=0\.1 is over"),
    ):
        blocking.result("inv_1")
    (file := tmp_path / "token").write_text("wrong")
    app = Steps().app("lazy", "Lazy")
    async with site.connect(app, name="lazy", token=None, token_file=file, lazy=True) as node:
        with pytest.raises(ConfigurationError, match="the token is not known"):
            await node.request("POST", "/Lazy/echo", "early")
        file.write_text(token("renewed"))
        await node._link.until_linked()
        assert await node.request("POST", "/Lazy/echo", "late") == "late"


@pytest.mark.process
@pytest.mark.slow
async def test_the_request_timeout_covers_a_silent_node(site: Site) -> None:
    """Goal: the request ends before the link is given up. How: freeze the node."""
    async with site.connect(None, request_timeout_s=1) as node:
        link = await node._link.next_link()
        site.node.process.send_signal(signal.SIGSTOP)
        try:
            with pytest.raises(OutcomeUnknownError, match="no node answers"):
                await node.request("POST", "/Shop/echo", "lost")
            assert link.is_open
        finally:
            site.node.process.send_signal(signal.SIGCONT)


LAZY_PROGRAM = """
import asyncio, signal, sys, restate_node
from tests.workers.shop_app import Steps

async def main(address, token, ca_file):
    given = {"name": "lazy", "version": "v1", "token": token, "ca_file": ca_file}
    async with restate_node.connect(Steps().app("x", "Lazy"), address, lazy=True, **given) as node:
        await node.request("POST", "/Lazy/echo", "linked")
        signal.raise_signal(signal.SIGTERM)
        await asyncio.sleep(30)

asyncio.run(main(*sys.argv[1:]))
"""


@pytest.mark.process
@pytest.mark.slow
def test_sigterm_ends_a_lazy_worker(site: Site) -> None:
    """Goal: also when the SDK adds its signal handler after the block has begun."""
    arguments = f"https://127.0.0.1:{site.port}", token("renewed"), site.ca_file
    assert subprocess.call([sys.executable, "-c", LAZY_PROGRAM, *arguments]) == -signal.SIGTERM
