"""Three machines behind HAProxy, which know each other and their service through dnsmasq."""

from __future__ import annotations

import json
import signal
import subprocess
import time
from contextlib import ExitStack
from pathlib import Path

import pytest
import restate

from tests.operations.separate_hosts import OPERATOR, HostedNode, Site, isolated
from tests.operations.test_separate_hosts import counter
from tests.process.node_processes import end, eventually, http
from tests.process.sdk_services import serve_application

pytestmark = [pytest.mark.process, pytest.mark.slow, pytest.mark.needs("haproxy", "dnsmasq")]

NAMES = ("alpha", "beta", "gamma")
KEYS = (
    "default-num-partitions = 6",
    "default-replication = 2",
    f"metadata-client.addresses = {json.dumps([f'http://{name}.test:5122' for name in NAMES])}",
)
HAPROXY = f"""
global
  maxconn 100
defaults
  mode http
  timeout connect 2s
  timeout client 60s
  timeout server 60s
listen restate
  bind {OPERATOR}:8000
  option httpchk GET /restate/health
"""
CALLS = 70
"""With their pauses, they last longer than a link needs to break and a node to be demoted."""


def add(key: object) -> tuple[int, bytes]:
    return http(f"http://{OPERATOR}:8000/Counter/{key}/add", b"1", 45)


def spawn(stack: ExitStack, *command: str | Path) -> subprocess.Popen[bytes]:
    process = stack.enter_context(subprocess.Popen(command))
    stack.callback(process.kill)
    return process


def start(
    directory: Path, stack: ExitStack
) -> tuple[list[HostedNode], subprocess.Popen[bytes], str]:
    """The nodes, dnsmasq, and the port of the service."""
    site = Site(directory, serves_names=False)
    nodes = [site.host(name, KEYS) for name in NAMES]
    for node in nodes:
        stack.callback(node.machine.remove)
    stack.callback(end, nodes)
    addresses = {"service": OPERATOR} | {node.name: node.machine.address for node in nodes}
    records = [f"--host-record={name}.test,{ip}" for name, ip in addresses.items()]
    alone = ["--no-daemon", "--no-resolv", "--no-hosts", "--conf-file=/dev/null", "--local=/test/"]
    dnsmasq = spawn(stack, "dnsmasq", *alone, *records)
    eventually(lambda: not subprocess.call(["getent", "hosts", "service.test"]), 60, "DNS works")
    for node in nodes:
        node.start()
    for node in nodes:
        node.wait_ready()
    servers = (f"  server {node.name} {node.machine.address}:8080 check\n" for node in nodes)
    (directory / "haproxy.cfg").write_text(HAPROXY + "".join(servers))
    spawn(stack, "haproxy", "-db", "-f", directory / "haproxy.cfg")
    port = serve_application(restate.app([counter]), OPERATOR).rstrip("/").rpartition(":")[2]
    body = json.dumps({"uri": f"http://{OPERATOR}:{port}"}).encode()
    eventually(lambda: http(f"{nodes[0].admin}/deployments", body)[0] < 300, 60, "registered")
    assert nodes[0].ctl("doctor", "--wait", "50s").code == 0
    assert {add(f"before-{key}") for key in range(30)} == {(200, b"1")}
    return nodes, dnsmasq, port


@isolated
def test_calls_continue_while_the_name_servers_fail(tmp_path: Path) -> None:
    """Goal: no call fails, and no node is given up. How: DNS is silent, and later down. Each time
    somebody makes a query, and the connections to the service and those of one node are reset.
    """
    with ExitStack() as stack:
        nodes, dnsmasq, port = start(tmp_path, stack)
        query = json.dumps({"query": "select count(*) from sys_invocation"}).encode()
        for outage, node in zip((signal.SIGSTOP, signal.SIGKILL), nodes, strict=False):
            dnsmasq.send_signal(outage)
            assert http(f"http://{node.machine.address}:9070/query", query, 45)[0] == 200
            subprocess.run(["ss", "-HtnK", f"sport = :{port}"], check=True)
            subprocess.run([*node.machine.inside, "ss", "-HtnK", "dport = :5122"], check=True)
            for key in range(CALLS):
                assert add(f"{outage}-{key}") == (200, b"1")
                time.sleep(0.4)
        assert not any(node.has_logged("demoted") for node in nodes)
