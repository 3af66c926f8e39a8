"""The page about flow control: its commands at a real node, its tables, and its test."""

from __future__ import annotations

import json
import os
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import restate

from tests.conventions.sources import ROOT
from tests.manual.pages import pastes, section, terminal, with_ports
from tests.process.node_processes import PROGRAMS, NodeProcess, eventually, http
from tests.process.sdk_services import serve_here
from tests.testing.test_testing_page import ALONE, FILE, run

PAGE = (ROOT / "docs/building/flow-control.md").read_text("utf-8")

payments = restate.Service("Payments")


@payments.handler()
async def charge(ctx: restate.Context) -> None:
    await ctx.awakeable()[1]


@pytest.fixture
def node(tmp_path: Path) -> Iterator[NodeProcess]:
    node = NodeProcess(tmp_path, "n1", ["default-num-partitions = 2"]).start()
    try:
        uri = serve_here(payments)
        node.wait_ready()
        assert post(node, "deployments", {"uri": uri}) == 201
        yield node
    finally:
        node.kill()


def post(node: NodeProcess, path: str, body: object = None) -> int:
    return http(f"{node.admin}/{path}", json.dumps(body).encode())[0]


@pytest.mark.slow
@pytest.mark.process
def test_a_first_limit(node: NodeProcess, tmp_path: Path) -> None:
    """Goal: the walk works, and SQL shows its rules and its queue. How: paste it, then query."""
    ports = {"9070": node.admin_port, "8080": node.ingress_port}
    *steps, why = pastes(with_ports(section(PAGE, "A first limit"), ports))
    variables = {"PATH": f"{PROGRAMS}:{os.environ['PATH']}", "RESTATECTL_ADDRESS": node.address}
    with terminal(tmp_path, variables) as shell:

        def rows(query: str) -> list[list[Any]]:
            headers = "-H 'content-type: application/json' -H 'accept: application/json'"
            body = json.dumps({"query": query})
            answer = shell.paste(f"curl -s {node.admin}/query {headers} -d '{body}'")
            return sorted(list(row.values()) for row in json.loads(answer)["rows"])

        for step in steps:
            shell.paste(step.commands)
        reason = why.shown.removeprefix("inv_…")
        eventually(lambda: shell.paste(why.commands).endswith(reason), 30, reason)
        rules = rows("SELECT pattern, concurrency, rate_count FROM sys_rules")
        assert rules == [["stripe", 600], ["stripe/*", 2]]
        assert rows("SELECT level, usage FROM sys_user_limits") == [["Level1", 2], ["Scope", 2]]
        assert rows("SELECT blocked_on FROM sys_scheduler") == [["limit-key-concurrency"]]
        [[queue, *counts]] = rows("SELECT id, num_running, num_inbox FROM sys_vqueue_meta")
        assert counts == [2, 3]
        assert post(node, f"vqueues/{queue}/pause") == 202
        eventually(lambda: f"paused queue {queue}" in shell.paste(why.commands), 30, "paused")
    assert post(node, "vqueues/vq_1/pause") == 400
    delete = "limits/rules/bulk-delete"
    assert post(node, delete, [{"pattern": "a*"}]) == 422
    assert post(node, delete, [{"pattern": "stripe", "expected_version": 9}]) == 409
    assert "does not exist" in node.ctl("why", "invocation", "inv_1" + "0" * 33).refused()


@pytest.mark.slow
def test_in_tests(tmp_path: Path) -> None:
    """Goal: the test on the page passes. How: run it in an empty directory."""
    [(name, text)] = FILE.findall(PAGE)
    (tmp_path / name).write_text(text, encoding="utf-8")
    assert "1 passed" in run(tmp_path, "-m", "pytest", "-q", *ALONE)
