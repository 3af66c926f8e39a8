"""A node with several processes is one node for its clients and operators."""

from __future__ import annotations

import json
import os
import re
import signal
import ssl
from contextlib import ExitStack, closing
from http.client import HTTPConnection, HTTPSConnection
from time import monotonic

import pytest

from restate_node.runtime.real.http.request_count import BUSY_REQUESTS
from tests.process.counting_load import CountingLoad
from tests.process.node_processes import HOST, NodeProcess, end, eventually, http
from tests.process.test_three_nodes import PARTITIONS, leaders, trio
from tests.runtime.authority import Authority

pytestmark = pytest.mark.process

WITH_TWO_CORES = (
    "from restate_node.node import __main__, process; "
    "process.usable_cores = lambda: 2; __main__.main()"
)
HEALTH = "/restate/health"
ADMITTED = 'restate_ingress_requests_total{.*status="admitted"'


@pytest.fixture
def node(tmp_path):
    node = NodeProcess(tmp_path, "n1", ["default-num-partitions = 1"])
    yield node
    end([node])


@pytest.fixture
def connect(node):
    with ExitStack() as stack:
        yield lambda kind=HTTPConnection, **options: stack.enter_context(
            closing(kind(HOST, node.ingress_port, timeout=30, **options))
        )


def metric(node, series) -> float:
    found = re.search(rf"^{series}.* (\S+)$", http(f"{node.address}metrics")[1].decode(), re.M)
    return float(found[1]) if found else 0


def children(node) -> list[int]:
    """The ids of all ingress processes that the node has started."""
    return list(map(int, re.findall(r"ingress process started pid=(\d+)", node.log.read_text())))


def wait_for_child(node, after=0) -> None:
    def serves() -> bool:
        return len(children(node)) > after and metric(node, "restate_ingress_processes") > 0

    eventually(serves, 60, "an ingress process serves", [node])


def ask(connection, path) -> tuple[int, bytes]:
    connection.request("GET", path)
    response = connection.getresponse()
    return response.status, response.read()


def hold(node, connections) -> list[HTTPConnection]:
    """Begin a call on each connection. The service never answers it."""
    admitted = metric(node, ADMITTED) + len(connections)
    for connection in connections:
        connection.request("GET", "/counter/k/add")
    eventually(lambda: metric(node, ADMITTED) == admitted, 30, "the calls wait", [node])
    return connections


def test_a_busy_port_moves_its_connections(node, connect) -> None:
    """Goal: `auto` starts processes on demand, and the limit of requests holds for all together.
    Method: make the port busy, use an older connection, and kill the process that has it now.
    """
    node.program = ("python", "-c", WITH_TWO_CORES)
    node.tables = [f"ingress.concurrent-api-requests-limit = {BUSY_REQUESTS + 1}"]
    node.start().wait_ready().register_counter()
    client = connect()
    assert ask(client, HEALTH)[0] == 200 and children(node) == []
    hold(node, [connect() for _ in range(BUSY_REQUESTS)])
    assert ask(client, HEALTH)[0] == 200
    wait_for_child(node)
    assert ask(client, HEALTH) == (200, b'{"services":["counter"]}')
    hold(node, [client])
    assert ask(connect(), HEALTH)[0] == 503
    os.kill(children(node)[0], signal.SIGKILL)
    with pytest.raises(ConnectionError):
        client.getresponse()
    eventually(
        lambda: http(node.ingress + HEALTH)[0] == 200, 30, "its request is forgotten", [node]
    )


def test_a_process_serves_tls_and_stops_with_its_node(node, connect, tmp_path) -> None:
    """Goal: TLS, the secret, new services and the end of the node reach an ingress process.
    Method: a node with two processes from its start, which is stopped, and then killed.
    """
    authority = Authority(tmp_path)
    authority.sign("node")
    node.tables = [
        "processes = 2",
        'cluster-secret = "a secret for one node"',
        "require-cluster-secret = false",
        'ingress.tls-mode = "require"',
        f"tls.cert-file = {json.dumps(str(tmp_path / 'node.pem'))}",
        f"tls.key-file = {json.dumps(str(tmp_path / 'node.key'))}",
    ]
    trust = ssl.create_default_context(cafile=authority.file)
    wait_for_child(node.start().wait_ready())
    assert b"requires TLS" in ask(connect(), HEALTH)[1]
    client = connect(HTTPSConnection, context=trust)
    assert ask(client, "/counter/k/add/send")[0] == 404
    node.register_counter()
    assert ask(client, "/counter/k/add/send")[0] == 202
    hold(node, [client])
    assert node.terminate().code == 0
    assert b"this node is stopping" in client.getresponse().read()
    assert "ingress process ended" not in node.log.read_text()

    wait_for_child(node.start().wait_ready(), after=1)
    [client] = hold(node, [connect(HTTPSConnection, context=trust)])
    node.kill()
    with pytest.raises((ConnectionError, ssl.SSLEOFError)):
        client.getresponse()


def wait_for_new_answers(load) -> tuple[float, float]:
    """The seconds until the first and the last client have completed a call that began from now."""
    began, before = monotonic(), dict(load.called)

    def wait(enough) -> float:
        def is_done() -> bool:
            return enough(load.called[name] > count + 1 for name, count in before.items())

        eventually(is_done, 60, "the clients continue", load.nodes)
        return monotonic() - began

    return wait(any), wait(all)


@pytest.mark.slow
def test_twenty_kills_lose_and_repeat_nothing(tmp_path) -> None:
    """Goal: any process may die. Method: kill main and ingress processes of three nodes in turn,
    while clients count. With `-s` it prints how long they waited.
    """
    nodes = trio(tmp_path)
    load = CountingLoad(nodes, clients=12)
    try:
        for node in nodes:
            node.keys = [*node.keys, "processes = 2"]
            node.start()
        for node in nodes:
            wait_for_child(node.wait_ready())
        load.start()
        for turn in range(20):
            eventually(lambda: len(leaders(nodes)) == PARTITIONS, 60, "leaders", nodes)
            load.wait_for_calls(600)
            node, kind = nodes[turn % 3], ("main", "ingress")[turn % 2]
            former = children(node)
            os.kill(node.running.pid if kind == "main" else former[-1], signal.SIGKILL)
            first_s, last_s = wait_for_new_answers(load)
            print(f"{kind} process: first client {first_s:.2f} s, last client {last_s:.2f} s")
            if kind == "main":
                node.ended()
                node.start().wait_ready()
            wait_for_child(node, after=len(former))
        load.stop()
        assert load.counted() == load.called
    finally:
        end(nodes)
