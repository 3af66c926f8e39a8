"""The benchmark of durable calls."""

from __future__ import annotations

import asyncio
import json
import subprocess
import sys
from contextlib import closing
from pathlib import Path
from urllib.request import Request, urlopen

import pytest

from benchmarks.calling.call_load import CallRound, caller_of
from benchmarks.calling.duplex_service import duplex_service
from benchmarks.calling.workloads import FANOUT, STEPS, WORKLOADS
from benchmarks.calls import Case
from benchmarks.common.processes import free_ports
from tests.process.node_processes import PROGRAMS, NodeProcess, end

JSON = {"accept": "application/json"}


def test_ratios_compare_the_same_round() -> None:
    """Goal: a drift of the machine does not change a ratio. Method: rounds that become slower."""
    ours = [CallRound(rate, 1, 2, 0) for rate in (4000, 2000, 1500)]
    theirs = [CallRound(rate, 1, 2, 0.5) for rate in (2000, 1000, 500)]
    rows = Case(64, ours, theirs).rows()
    rates = ["2,000 (1,500–4,000)", "1,000 (500–2,000)", "2.00 (2.00–3.00)"]
    assert [row[2] for row in rows] == rates
    assert [row[-1] for row in rows] == ["", "0.50 (0.50–0.50)", ""]


@pytest.mark.process
def test_a_running_node_beside_another_server(tmp_path: Path) -> None:
    """Goal: the benchmark runs as its page shows. Method: one short round with all its options."""
    node, plot = NodeProcess(tmp_path, "ours", ["default-num-partitions = 1"]), tmp_path / "a.svg"
    command = [sys.executable, "-m", "benchmarks.calls", "--json", "--plot", plot]
    command += ["--rounds", "1", "--seconds", "0.2", "--in-flight", "4"]
    command += ["--running", node.ingress, node.admin, "--vs", PROGRAMS / "restate-node"]
    try:
        node.start().wait_ready()
        done = subprocess.run(command, capture_output=True, text=True, timeout=300)
    finally:
        end([node])
    assert done.returncode == 0, done.stderr
    (case,) = json.loads(done.stdout)["cases"]
    assert case["ours"][0]["calls_per_s"] > 0 and case["theirs"][0]["calls_per_s"] > 0
    assert "Calls per second" in plot.read_text()


@pytest.mark.process
def test_the_workloads_do_what_the_manual_says(tmp_path: Path) -> None:
    """Goal: the figures are of real work. Method: one call of each, and the journals of a node."""
    node = NodeProcess(tmp_path, "ours", ["default-num-partitions = 1"])

    async def post(url: str, path: str, body: bytes) -> bytes:
        with closing(caller_of(url)) as caller:
            status, answer = await caller.post(path, body)
        assert status in (200, 201), answer
        return answer

    async def call_each() -> None:
        async with duplex_service(*free_ports(1)) as uri:
            await post(node.admin, "/deployments", json.dumps({"uri": uri}).encode())
            for name in ("steps", "object", "chain", "fanout"):
                workload = WORKLOADS[name]
                assert await post(node.ingress, workload.next_path(), workload.body) == b'"done"'

    try:
        node.start().wait_ready()
        asyncio.run(call_each())
        query = {"query": "SELECT entry_type, count(*) AS n FROM sys_journal GROUP BY 1"}
        with urlopen(Request(f"{node.admin}/query", json.dumps(query).encode(), JSON)) as answer:
            rows = json.load(answer)["rows"]
    finally:
        end([node])
    counts = {row["entry_type"]: row["n"] for row in rows}
    wanted = {"Run": STEPS, "SetState": 2, "Call": 2 + FANOUT, "Output": 1 + 1 + 3 + 1 + FANOUT}
    assert {name: counts[f"Command: {name}"] for name in wanted} == wanted
