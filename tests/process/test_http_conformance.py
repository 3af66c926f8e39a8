"""The ports of a node, as h2spec and HAProxy's health check judge them."""

from __future__ import annotations

import re
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.ports import HOST, free_ports
from tests.process.node_processes import NodeProcess, eventually, http
from tests.streams.test_real_streams import process
from tests.waiting import WAIT_S_MAX
from tests.web_ui.shop import cluster

pytestmark = [pytest.mark.process, pytest.mark.slow]

H2SPEC = "github.com/summerwind/h2spec/cmd/h2spec"
HAPROXY = """
global
  maxconn 100
listen nodes
  mode http
  timeout connect 10s
  timeout client 10s
  timeout server 10s
  bind {host}:{port}
  stats uri /stats
  option httpchk GET /restate/health
  server node {host}:{node} proto h2 check inter 100ms
"""


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[NodeProcess]:
    with cluster(tmp_path_factory.mktemp("node"), 1) as [node]:
        yield node


@pytest.mark.needs("go")
def test_h2spec(node: NodeProcess, tmp_path: Path) -> None:
    """Goal: each port keeps to HTTP/2. How: all cases pass but one, whose bytes get an answer in
    HTTP/1.1, because they do not begin like the preface.
    """
    for words in ("mod init check", f"get {H2SPEC}@v2.2.1+incompatible", f"build {H2SPEC}"):
        subprocess.run(["go", *words.split()], cwd=tmp_path, check=True, timeout=600)
    paths = {
        node.ingress_port: "/restate/health",
        node.admin_port: "/version",
        node.fabric_port: "/metrics",
    }
    for port, path in paths.items():
        command = [tmp_path / "h2spec", "-h", HOST, "-p", str(port), "-P", path, "-o", "30"]
        report = subprocess.run(command, capture_output=True, text=True, timeout=600).stdout
        failed = re.findall(r"\N{MULTIPLICATION SIGN} \d+: (.*)", report.partition("Failures:")[2])
        assert failed == ["Sends invalid connection preface"] and "145 tests" in report


@pytest.mark.needs("haproxy")
def test_haproxy_checks_over_http2(node: NodeProcess, tmp_path: Path) -> None:
    """Goal: a healthy node stays in the pool. How: read the result of the check."""
    (port,) = free_ports(1)
    settings = HAPROXY.format(host=HOST, port=port, node=node.ingress_port)
    (tmp_path / "proxy.conf").write_text(settings)
    with process([str(shutil.which("haproxy")), "-db", "-f", "proxy.conf"], port, tmp_path):
        stats = f"http://{HOST}:{port}/stats;csv"
        eventually(lambda: b",L7OK,200," in http(stats)[1], WAIT_S_MAX, "the check passes")
        assert http(f"http://{HOST}:{port}/restate/health")[0] == 200
