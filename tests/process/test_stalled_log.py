"""A real node whose log nobody reads."""

from __future__ import annotations

import socket
import subprocess
from pathlib import Path

import pytest

from restate_node.node.process.log_setup import UNWRITTEN_FILE
from tests.process.node_processes import HOST, NodeProcess, end, eventually, guarded, http
from tests.runtime.full_pipe import full_pipe

pytestmark = [pytest.mark.process, pytest.mark.slow]


def command(node: NodeProcess) -> list[str]:
    node.write_config()
    return guarded(["restate-node", "--config", str(node.config)])


def test_it_serves_stops_and_keeps_its_audit_records(tmp_path: Path) -> None:
    """Goal: SIGTERM works, and the next start logs what was lost. How: both outputs are full."""
    node = NodeProcess(tmp_path, "n1", ["default-num-partitions = 1"])
    try:
        with full_pipe() as (_, sink):
            node.process = subprocess.Popen(command(node), stdout=sink, stderr=sink)
            eventually(lambda: http(f"{node.ingress}/restate/health")[0] == 200, 60, "it serves")
            assert node.register_counter() == 201
            assert b"\nrestate_dropped_log_lines_total" in http(f"{node.address}metrics")[1]
            node.running.terminate()
            assert node.running.wait(60) == 0
        audit, report, *_ = node.start().wait_ready().log.read_text().splitlines()
        assert "INFO  audit who=anonymous" in audit
        assert "ERROR log lines dropped total=" in report and "audit_records=0" in report
        assert not (node.data / "n1" / UNWRITTEN_FILE).exists()
    finally:
        end([node])


@pytest.mark.parametrize("log_format", ["pretty", "json"])
def test_a_fatal_error_reaches_standard_error(tmp_path: Path, log_format: str) -> None:
    """Goal: the process ends, and says why. How: its port is taken, and its output is full."""
    node = NodeProcess(tmp_path, "n1", [f'log-format = "{log_format}"'])
    with full_pipe() as (_, sink), socket.create_server((HOST, node.fabric_port)):
        ended = subprocess.run(command(node), stdout=sink, stderr=subprocess.PIPE, timeout=60)
    assert ended.returncode == 1 and b"change bind-port" in ended.stderr
