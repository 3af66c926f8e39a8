"""Three real nodes, of which one has a disk that hangs, or is stopped again and again."""

from __future__ import annotations

import json
import signal
from collections.abc import Iterator
from pathlib import Path
from threading import Event

import pytest

from tests.process.disk_brake import HANGS_MS, brake, fit_brake
from tests.process.node_processes import NodeProcess, end, eventually, http

pytestmark = [
    pytest.mark.process,
    pytest.mark.slow,
    pytest.mark.needs("cc"),
]

WITHIN_S = 60.0


@pytest.fixture
def nodes(tmp_path: Path) -> Iterator[list[NodeProcess]]:
    nodes = [NodeProcess(tmp_path, f"node-{number}") for number in (1, 2, 3)]
    addresses = json.dumps([node.address for node in nodes])
    try:
        for number, node in enumerate(nodes, 1):
            node.keys = [
                f"force-node-id = {number}",
                f"auto-provision = {json.dumps(number == 1)}",
                f"metadata-client.addresses = {addresses}",
                "default-replication = 2",
                "default-num-partitions = 6",
            ]
            fit_brake(node)
            node.start()
        for node in nodes:
            node.wait_ready()
        assert nodes[0].ctl("doctor", "--wait", "50s").code == 0
        yield nodes
    finally:
        end(nodes)


def findings(node: NodeProcess) -> dict[str, list[str]]:
    found = json.loads(node.ctl("doctor", "--json").out)["findings"]
    return {one["code"]: one["subjects"] for one in found}


def leaders(node: NodeProcess) -> list[str]:
    rows = node.ctl_json("partitions", "list")["processors"]
    return [row["node"].partition(":")[0] for row in rows if row["mode"] == "Leader"]


@pytest.mark.parametrize("delay_ms", [HANGS_MS, 600], ids=["hung", "slow"])
def test_leaders_leave_a_failing_disk(nodes: list[NodeProcess], delay_ms: int) -> None:
    """Goal: calls go on, only readiness fails, and the node returns by itself. How: brake the
    disk of the node that is the controller, and write to all partitions.
    """
    sick, sound = nodes[:2]
    assert "N1" in leaders(sound)
    brake(sick, delay_ms)

    def has_left() -> bool:
        found = leaders(sound)
        return len(found) == 6 and "N1" not in found

    eventually(has_left, WITHIN_S, "the leaders have left", nodes)
    for number in range(24):
        assert sound.patch_state(f"k{number}", bytes(200_000), WITHIN_S) == 202
    pages = (f"{sick.ingress}/restate/health", f"{sick.admin}/health", f"{sick.address}health")
    assert [http(page)[0] for page in pages] == [503, 200, 200]
    found = findings(sick)
    assert "N1" in found.get("log-store-failed", found.get("disk-slow", [])), found

    brake(sick, 0)
    eventually(lambda: http(pages[0])[0] == 200, WITHIN_S, "the node is ready again", nodes)
    assert sound.ctl("doctor", "--wait", "50s").code == 0


def test_a_node_that_stops_again_and_again_is_a_finding(nodes: list[NodeProcess]) -> None:
    """Goal: pauses that are too short for a failover are named. How: stop a node for 0.8 s of
    each 0.9 s, for longer than the span in which it counts them.
    """
    process, pace = nodes[1].running, Event()
    for _ in range(12):
        process.send_signal(signal.SIGSTOP)
        pace.wait(0.8)
        process.send_signal(signal.SIGCONT)
        pace.wait(0.1)
    assert findings(nodes[0]).get("node-pauses") == ["N2"]
    assert nodes[0].ctl("doctor", "--wait", "50s").code == 0
