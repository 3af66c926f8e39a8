"""SIGTERM costs no call that can end in time: on one node, and on three behind a balancer."""

from __future__ import annotations

import asyncio
import json
import shutil
import signal
import subprocess
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from http.client import HTTPConnection
from itertools import chain, cycle
from pathlib import Path
from select import select
from threading import Event
from typing import Any

import pytest
import restate

from tests.ports import free_ports
from tests.process.node_processes import (
    HOST,
    NodeProcess,
    end,
    eventually,
    guarded,
    http,
    with_members,
)
from tests.process.sdk_services import serve_here
from tests.process.test_three_nodes import PARTITIONS, leaders, trio

pytestmark = pytest.mark.process

CLIENTS = 16
NGINX_CONFIG = """
daemon off; master_process off; pid nginx.pid; error_log nginx.log;
events {{}}
http {{
    access_log off;
    client_body_temp_path temp; proxy_temp_path temp; fastcgi_temp_path temp;
    scgi_temp_path temp; uwsgi_temp_path temp;
    upstream nodes {{ {servers} keepalive 32; }}
    server {{
        listen {address};
        location / {{
            proxy_pass http://nodes; proxy_http_version 1.1; proxy_set_header Connection "";
        }}
    }}
}}
"""

jobs = restate.Service("Jobs")
begun: set[str] = set()
released: set[str] = set()


@jobs.handler()
async def held(ctx: restate.Context, name: str) -> str:
    """Ends when the test releases it."""
    begun.add(name)
    while name not in released:  # noqa: ASYNC110 - the test runs in another thread
        await asyncio.sleep(0.01)
    return name


@jobs.handler()
async def short(ctx: restate.Context, number: int) -> int:
    await asyncio.sleep(0.05)
    return number


def register(node: NodeProcess) -> None:
    body = json.dumps({"uri": serve_here(jobs)}).encode()
    eventually(lambda: http(f"{node.admin}/deployments", body)[0] == 201, 60, "registered", [node])


MEMBERS = [1, pytest.param(2, marks=pytest.mark.slow)]


@contextmanager
def stopping_node(
    directory: Path, members: int, shutdown_timeout: str, names: Sequence[str]
) -> Iterator[tuple[list[Future[tuple[int, bytes]]], HTTPConnection]]:
    """Send SIGTERM to a node with an open call of `held` for each name. Yields the calls, and a
    connection from before the signal. After the block, the node must end in order.
    """
    keys = ["default-num-partitions = 1", *with_members(members)]
    node = NodeProcess(directory, "n1", [*keys, f'shutdown-timeout = "{shutdown_timeout}"'])
    try:
        register(node.start().wait_ready())
        with (
            ThreadPoolExecutor() as threads,
            closing(HTTPConnection(HOST, node.ingress_port)) as probe,
        ):
            probe.connect()
            url = f"{node.ingress}/Jobs/held"
            calls = [threads.submit(http, url, json.dumps(name).encode(), 120) for name in names]
            eventually(lambda: begun.issuperset(names), 30, "the calls run", [node])
            node.running.send_signal(signal.SIGTERM)
            eventually(lambda: is_refused(node), 30, "the port closes", [node])
            yield calls, probe
        assert node.ended() == 0 and "did not stop" not in node.log.read_text()
        assert 'stopping reason="received SIGTERM"' in node.log.read_text()
    finally:
        released.update(names)
        end([node])


@pytest.mark.medium
@pytest.mark.parametrize("members", MEMBERS)
def test_open_calls_end_before_the_node(tmp_path: Path, members: int) -> None:
    """Goal: open calls get their results, while the health route says that the node stops.
    How: two open calls at SIGTERM; release one before a probe, and one after the probe.
    """
    names = f"first {members}", f"second {members}"
    with stopping_node(tmp_path, members, "10min", names) as ((first, second), probe):
        released.add(names[0])
        assert first.result() == (200, json.dumps(names[0]).encode())
        probe.request("GET", "/restate/health")
        with probe.getresponse() as health:
            assert (health.status, health.headers["connection"]) == (503, "close")
        released.add(names[1])
        assert second.result() == (200, json.dumps(names[1]).encode())


@pytest.mark.slow
@pytest.mark.parametrize("members", MEMBERS)
def test_a_call_that_outlasts_the_node_gets_its_id(tmp_path: Path, members: int) -> None:
    """Goal: the caller can attach later, and the node ends in time. How: never release the call."""
    with stopping_node(tmp_path, members, "12s", [f"lasts {members}"]) as ((call,), _):
        status, body = call.result()
        assert status == 503 and b"attach by the id" in body


def is_refused(node: NodeProcess) -> bool:
    return http(f"{node.ingress}/restate/health")[0] == 0


@contextmanager
def nginx(directory: Path, nodes: Sequence[NodeProcess]) -> Iterator[Callable[[], int]]:
    """A proxy with pooled connections. As by default, it repeats no POST that it has sent."""
    address = f"{HOST}:{free_ports(1)[0]}"
    servers = " ".join(f"server {HOST}:{node.ingress_port} max_fails=0;" for node in nodes)
    (directory / "nginx.conf").write_text(NGINX_CONFIG.format(servers=servers, address=address))
    command = [
        str(shutil.which("nginx")),
        "-p",
        str(directory),
        "-c",
        "nginx.conf",
        "-e",
        "nginx.log",
    ]
    with subprocess.Popen(guarded(command)) as proxy:
        try:
            url = f"http://{address}"
            eventually(lambda: http(f"{url}/restate/health")[0] == 200, 30, "nginx serves", nodes)
            yield lambda: http(f"{url}/Jobs/short", b"1", 60)[0]
        finally:
            proxy.kill()


@contextmanager
def pools(_: Path, nodes: Sequence[NodeProcess]) -> Iterator[Callable[[], int]]:
    """A client with a pool of connections for each node. It turns to the next node only if it
    cannot connect.
    """
    idle: dict[int, list[HTTPConnection]] = {node.ingress_port: [] for node in nodes}
    ports = cycle(idle)

    def connected() -> HTTPConnection:
        while True:
            port = next(ports)
            try:
                connection = idle[port].pop()
            except IndexError:
                connection = HTTPConnection(HOST, port, timeout=60)
                with suppress(ConnectionError):
                    connection.connect()
            if connection.sock is not None and not select([connection.sock], [], [], 0)[0]:
                return connection
            connection.close()

    def call() -> int:
        connection = connected()
        connection.request("POST", "/Jobs/short", b"1", {"content-type": "application/json"})
        with connection.getresponse() as response:
            response.read()
        idle[connection.port].append(connection)
        return response.status

    yield call
    for connection in chain(*idle.values()):
        connection.close()


def call_until(ended: Event, call: Callable[[], int], statuses: list[object]) -> None:
    while not ended.is_set():
        try:
            statuses.append(call())
        except OSError as error:
            statuses.append(repr(error))


@pytest.mark.slow
@pytest.mark.parametrize("members", [1, 2])
@pytest.mark.parametrize("balancer", [pools, pytest.param(nginx, marks=pytest.mark.needs("nginx"))])
def test_a_rolling_restart_fails_no_call(tmp_path: Path, members: int, balancer: Any) -> None:
    """Goal: clients notice nothing. How: they call without keys and without retries, while each
    of three nodes is restarted. They call directly, or through nginx.
    """
    nodes, ended, statuses = trio(tmp_path), Event(), []

    def wait_for_calls() -> None:
        aim = len(statuses) + 300
        eventually(lambda: len(statuses) >= aim, 60, "more calls", nodes)

    try:
        for node in nodes:
            node.keys = [*node.keys, *with_members(members)]
            node.start()
        register(nodes[0].wait_ready())
        for node in nodes:
            url = f"{node.ingress}/Jobs/short"
            eventually(lambda url=url: http(url, b"1")[0] == 200, 60, "a first call", nodes)
        with balancer(tmp_path, nodes) as call, ThreadPoolExecutor(CLIENTS) as threads:
            try:
                for _ in range(CLIENTS):
                    threads.submit(call_until, ended, call, statuses)
                for node in nodes:
                    eventually(lambda: len(leaders(nodes)) == PARTITIONS, 60, "leaders", nodes)
                    wait_for_calls()
                    assert node.terminate().code == 0
                    node.start().wait_ready()
                wait_for_calls()
            finally:
                ended.set()
        assert Counter(statuses) == {200: len(statuses)}
    finally:
        end(nodes)
