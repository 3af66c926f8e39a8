"""Real nodes on small disks: what fills one is named, and its space returns."""

from __future__ import annotations

import base64
import json
import os
import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest
import restate

from tests.diagnosis.doctor_calls import be_healthy, diagnose, follow
from tests.process.node_processes import PROGRAMS, NodeProcess, end, eventually, http
from tests.process.sdk_services import serving

pytestmark = [pytest.mark.process, pytest.mark.slow, pytest.mark.needs("namespaces")]

MIB = 1024**2
DISK_MIB = 400
"""It is full below 40 MiB of room, and takes calls again from 60 MiB on."""
documents = restate.Service("Documents")


@documents.handler()
async def size(_: restate.Context, text: str) -> int:
    return len(text)


@pytest.fixture
def node(tmp_path: Path) -> Iterator[NodeProcess]:
    """It trims only up to snapshots, and none is due by its settings."""
    (tmp_path / "snapshots").mkdir()
    keys = [
        "default-num-partitions = 2",
        'worker.durability-mode = "balanced"',
        f'worker.snapshots.destination = "file://{tmp_path}/snapshots"',
        "worker.snapshots.snapshot-interval-num-records = 10000",
    ]
    made = NodeProcess(tmp_path, "node-1", keys)
    made.data.mkdir(parents=True)
    mount = f"mount -t tmpfs -o size={DISK_MIB}m tmpfs {made.data}"
    script = f'{mount} && exec {PROGRAMS}/restate-node "$@"'
    made.program = (str(shutil.which("unshare")), "-rm", "sh", "-c", script, "sh")
    try:
        be_healthy(made.start().wait_ready())
        with serving(documents) as uri:
            assert (
                http(f"{made.admin}/deployments", json.dumps({"uri": uri}).encode(), 30)[0] == 201
            )
            yield made
    finally:
        end([made])


def call(node: NodeProcess, text: str) -> int:
    return http(f"{node.ingress}/Documents/size", json.dumps(text).encode(), 30)[0]


def noise(size_bytes: int) -> str:
    return base64.b64encode(os.urandom(size_bytes * 3 // 4)).decode()


def disk_of(node: NodeProcess) -> Path:
    return Path(f"/proc/{node.running.pid}/root{node.data}")


def fill(node: NodeProcess, left_mib: int) -> None:
    """Other files take the rest, beside the node's reserve of 20 MiB."""
    with (disk_of(node) / "filler").open("wb") as filler:
        size_bytes = shutil.disk_usage(disk_of(node)).free - left_mib * MIB
        os.posix_fallocate(filler.fileno(), 0, size_bytes)
    eventually(lambda: "the disk of this node is full" in node.log.read_text(), 60, "it is full")


def test_a_disk_that_is_full_of_log_recovers(node: NodeProcess) -> None:
    """Goal: without an operator. How: the log has the arguments whole, and the stores compress
    them.
    """
    for _ in range(100):
        assert call(node, noise(1000) * 800) == 200
    # A flush deletes the write-ahead logs of the log store, which would give room without a trim.
    assert node.ctl("storage", "compact").code == 0
    assert sum(file.stat().st_size for file in disk_of(node).glob("log-store/*.log")) < MIB
    assert "log trimmed" not in node.log.read_text()
    fill(node, 15)
    eventually(lambda: call(node, "") == 200, 120, "a call succeeds", [node])
    assert "snapshot published" in node.log.read_text()


@pytest.mark.parametrize("compacts", [False, True], ids=["by itself", "by command"])
def test_a_purge_frees_a_full_disk(node: NodeProcess, compacts: bool) -> None:
    """Goal: `doctor` names the service, and its command helps. How: journals fill the disk, and
    less than a store would free by its usual rule.
    """
    for _ in range(70):
        assert call(node, noise(800_000)) == 200
    assert node.ctl("snapshots", "create-snapshot", "--trim-log").code == 0
    assert node.ctl("storage", "compact").code == 0
    fill(node, 15)

    def named() -> dict | None:
        found = [one for one in diagnose(node)["findings"] if one["code"] == "disk-full"]
        return found[0] if found and "of journals of Documents" in str(found[0]) else None

    finding = eventually(named, 60, "the journals are named", [node])
    assert call(node, "") == 503
    follow(node, finding)
    if compacts:
        assert node.ctl("storage", "compact").code == 0
        assert sum(file.stat().st_size for file in disk_of(node).glob("db/*/*.blob")) == 0
    eventually(lambda: call(node, "") == 200, 120, "a call succeeds", [node])
