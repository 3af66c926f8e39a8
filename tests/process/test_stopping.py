"""SIGTERM costs no call that can end in time, and waits for nothing else."""

from __future__ import annotations

import asyncio
import json
import shutil
import signal
import subprocess
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager, suppress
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
    NO_SHUTDOWN_TIMEOUT,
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
JSON = {"content-type": "application/json"}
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


@jobs.handler()
async def stepping(ctx: restate.Context, order: list[str]) -> int:
    """Once released, its step posts to an address. The step has no retries."""
    name, url = order

    async def post() -> int:
        begun.add(name)
        while name not in released:  # noqa: ASYNC110
            await asyncio.sleep(0.01)
        return (await asyncio.to_thread(http, url, b"1"))[0]

    return await ctx.run_typed("post", post, restate.RunOptions(max_attempts=1))


def register(node: NodeProcess) -> None:
    body = json.dumps({"uri": serve_here(jobs)}).encode()
    eventually(lambda: http(f"{node.admin}/deployments", body)[0] == 201, 60, "registered", [node])


MEMBERS = [1, pytest.param(2, marks=pytest.mark.slow)]


@contextmanager
def lone_node(directory: Path, members: int, timeout: str = "10min") -> Iterator[NodeProcess]:
    keys = ["default-num-partitions = 2", *with_members(members)]
    node = NodeProcess(directory, "n1", [*keys, f'shutdown-timeout = "{timeout}"'])
    try:
        register(node.start().wait_ready())
        yield node
    finally:
        released.update(begun)
        end([node])


def begin_stop(node: NodeProcess, number: int = signal.SIGTERM) -> None:
    node.running.send_signal(number)
    health = f"{node.ingress}/restate/health"
    eventually(lambda: http(health)[0] in (0, 503), 30, "the health check fails", [node])


def send_step(node: NodeProcess, name: str, path: str) -> str:
    """Begin a step that will post to this path of the ingress. Returns where its result is."""
    order = json.dumps([name, f"{node.ingress}/{path}"]).encode()
    sent = json.loads(http(f"{node.ingress}/Jobs/stepping/send", order)[1])
    eventually(lambda: name in begun, 30, "the step runs", [node])
    return f"{node.ingress}/restate/invocation/{sent['invocationId']}/attach"


def wait_for_notice(node: NodeProcess, what: str) -> None:
    eventually(lambda: f'waits_for="{what}"' in node.log.read_text(), 30, what, [node])


@pytest.mark.medium
@pytest.mark.parametrize("members", MEMBERS)
def test_open_calls_end_before_the_node(tmp_path: Path, members: int) -> None:
    """Goal: an open call gets its result. How: release it after the signal."""
    name = f"open {members}"
    with lone_node(tmp_path, members) as node, ThreadPoolExecutor() as threads:
        call = threads.submit(http, f"{node.ingress}/Jobs/held", json.dumps(name).encode(), 120)
        eventually(lambda: name in begun, 30, "the call runs", [node])
        begin_stop(node)
        released.add(name)
        assert call.result() == (200, json.dumps(name).encode())
        assert node.ended() == 0 and "did not stop" not in node.log.read_text()
        assert 'stopping reason="received SIGTERM"' in node.log.read_text()


@pytest.mark.medium
@pytest.mark.parametrize("members", MEMBERS)
def test_a_lone_node_serves_its_steps(tmp_path: Path, members: int) -> None:
    """Goal: a step's send is stored. A new call is not, and no caller delays the end. How: all
    three reach a node that waits for that step, with a timeout that the test would not survive.
    """
    name = f"sends {members}"
    with lone_node(tmp_path, members) as node, ThreadPoolExecutor() as threads:
        result = send_step(node, name, "Jobs/short/send")
        begin_stop(node)
        new = threads.submit(http, f"{node.ingress}/Jobs/held", b'"never"', 120)
        attached = threads.submit(http, result, None, 120)
        wait_for_notice(node, "running steps")
        assert not new.done() and not attached.done()
        released.add(name)
        assert new.result()[0] == 503 and b"has not stored the call" in new.result()[1]
        assert attached.result()[0] == 503 and b"attach by the id" in attached.result()[1]
        assert node.ended() == 0
        node.start().wait_ready()
        assert http(result, None, 60) == (200, b"202") and "never" not in begun


@pytest.mark.slow
@pytest.mark.parametrize("members", MEMBERS)
def test_a_refusal_fails_no_step(tmp_path: Path, members: int) -> None:
    """Goal: a step that calls its lone node is cut off, and never gets the 503."""
    name = f"calls {members}"
    with lone_node(tmp_path, members, "8s") as node:
        result = send_step(node, name, "Jobs/short")
        begin_stop(node)
        released.add(name)
        assert node.ended() == 0 and "steps aborted" in node.log.read_text()
        node.start().wait_ready()
        assert http(result, None, 60) == (200, b"200")


@pytest.mark.medium
def test_a_second_ctrl_c_ends_the_node(tmp_path: Path) -> None:
    """Goal: at once, and the step runs again."""
    with lone_node(tmp_path, 1) as node:
        result = send_step(node, "interrupted", "Jobs/short/send")
        begin_stop(node, signal.SIGINT)
        wait_for_notice(node, "running steps")
        node.running.send_signal(signal.SIGINT)
        assert node.ended() == 130 and "ending at once" in node.log.read_text()
        released.add("interrupted")
        node.start().wait_ready()
        assert http(result, None, 60) == (200, b"202")


@pytest.mark.medium
def test_idle_clients_do_not_delay_a_stop(tmp_path: Path) -> None:
    """Goal: the node ends long before its timeout. How: on both ports, one client is silent, and
    one has stopped within its body.
    """
    with lone_node(tmp_path, 1) as node, ExitStack() as clients:
        for port, path in ((node.ingress_port, "/Jobs/short"), (node.admin_port, "/query")):
            clients.enter_context(closing(HTTPConnection(HOST, port))).connect()
            stalled = clients.enter_context(closing(HTTPConnection(HOST, port)))
            stalled.request("POST", path, b"1", {"content-length": "9", **JSON})
        begin_stop(node)
        wait_for_notice(node, "open requests")
        assert node.ended() == 0


@pytest.mark.slow
def test_nodes_that_stop_together_release_their_callers(tmp_path: Path) -> None:
    """Goal: none waits for an answer that needs the others. How: each has a caller of each call."""
    nodes = trio(tmp_path)
    try:
        for node in nodes:
            node.keys = [*node.keys, NO_SHUTDOWN_TIMEOUT]
            node.start()
        register(nodes[0].wait_ready())
        eventually(lambda: len(leaders(nodes)) == PARTITIONS, 60, "leaders", nodes)
        later = f"{nodes[0].ingress}/Jobs/short/send?delay=1h"
        sent = [json.loads(http(later, b"1")[1])["invocationId"] for _ in range(4)]
        callers = [HTTPConnection(HOST, node.ingress_port) for node in nodes for _ in sent]
        for caller, invocation in zip(callers, cycle(sent)):
            caller.request("GET", f"/restate/invocation/{invocation}/attach")
        for node in nodes:
            node.running.send_signal(signal.SIGTERM)
        assert [node.ended() for node in nodes] == [0] * 3
        for caller in callers:
            with closing(caller), caller.getresponse() as response:
                assert response.status == 503
    finally:
        end(nodes)


@pytest.mark.slow
def test_the_last_node_does_not_wait_for_a_send(tmp_path: Path) -> None:
    """Goal: without a majority it cannot store the send, so it answers before that times out."""
    nodes = *others, last = trio(tmp_path)
    try:
        last.keys = [*last.keys, NO_SHUTDOWN_TIMEOUT]
        for node in nodes:
            node.start()
        register(last.wait_ready())
        end(others)
        with closing(HTTPConnection(HOST, last.ingress_port)) as sender:
            sender.request("POST", "/Jobs/short/send", b"1", JSON)
            begin_stop(last)
            with sender.getresponse() as response:
                assert response.status == 503 and b"if it was stored" in response.read()
        assert last.ended() == 0
    finally:
        end(nodes)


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
        connection.request("POST", "/Jobs/short", b"1", JSON)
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
