"""The log of a start: short, complete, and in one format."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from restate_node import __version__
from tests.process.node_processes import NodeProcess, end, eventually, run
from tests.process.test_three_nodes import trio
from tests.waiting import whole_lines

pytestmark = [pytest.mark.process, pytest.mark.medium]

LINES_MAX = 15
"""Until a node serves."""


def start(nodes: list[NodeProcess]) -> list[list[str]]:
    """Start the nodes and return the log of each up to its "serving" line."""

    def until_serving(node: NodeProcess) -> list[str]:
        lines = whole_lines(node.log)
        return next((lines[: at + 1] for at, line in enumerate(lines) if "serving" in line), [])

    for node in nodes:
        node.start()
    return [
        eventually(lambda node=node: until_serving(node), 60, "it serves", [node]) for node in nodes
    ]


@pytest.mark.parametrize("count", [1, pytest.param(3, marks=pytest.mark.slow)])
def test_a_start_has_few_lines(tmp_path: Path, count: int) -> None:
    """Goal: people see version, configuration file and data directory first, and little else."""
    nodes = trio(tmp_path) if count == 3 else [NodeProcess(tmp_path, "alone")]
    try:
        logs = start(nodes)
    finally:
        end(nodes)
    for node, lines in zip(nodes, logs, strict=True):
        assert len(lines) <= LINES_MAX, "\n".join(lines)
        for fact in (f"version={__version__}", str(node.config), str(node.data / node.name)):
            assert fact in lines[0]
        assert "blocked" not in "\n".join(lines)


@pytest.mark.slow
def test_a_log_of_json_is_nothing_else(tmp_path: Path) -> None:
    """Goal: a collector can parse each line. How: a wrong directive, a start, and a second
    process that finds the port in use.
    """
    keys = ['log-format = "json"', 'log-filter = "info,loud"', "default-num-partitions = 1"]
    node = NodeProcess(tmp_path, "machine", keys)
    try:
        [lines] = start([node])
        second = run(["restate-node", "--config", str(node.config)], tmp_path)
    finally:
        end([node])
    events = [json.loads(line)["event"] for line in lines]
    assert any("'loud' is ignored" in event for event in events)
    assert (second.code, second.err) == (1, "")
    assert "cannot listen" in [json.loads(line)["event"] for line in second.out.splitlines()][-1]
