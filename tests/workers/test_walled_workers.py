"""Real workers and real clusters: behind walls and under faults, and during an upgrade."""

from __future__ import annotations

import json
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

import pytest

import restate_node
from restate_node.embedding import EmbeddingError
from tests.ports import free_ports
from tests.process.node_processes import NodeProcess, end, eventually
from tests.process.released import ROOT, unpack_release
from tests.workers.shop_app import Steps

pytestmark = [pytest.mark.process, pytest.mark.slow]

NAMESPACES = ("--map-root-user", "--net", "--pid", "--fork", "--kill-child", "--mount-proc")


@pytest.mark.needs("namespaces")
def test_releases_under_load_and_faults(tmp_path: Path) -> None:
    """Goal: nothing is lost or doubled, and exactly the misfits are paused. How: `walled_site`
    has three nodes and six workers, each in a network namespace.
    """
    program = [sys.executable, "-u", "-m", "tests.workers.walled_site", str(tmp_path)]
    assert not subprocess.call(["unshare", *NAMESPACES, *program], cwd=ROOT, timeout=900)


def test_a_worker_serves_after_the_upgrade(tmp_path: Path) -> None:
    """Goal: beside a node of 0.4.0 it gets a clear refusal, and later it serves. How: that node
    founds the cluster, and then starts again with this release.
    """
    (port,), release = free_ports(1), unpack_release(tmp_path / "release", "0.4.0")
    old = NodeProcess(tmp_path / "old", "old", ["default-num-partitions = 2"], release=release)
    joining = ["auto-provision = false", f"metadata-client.addresses = {json.dumps([old.address])}"]
    new = NodeProcess(tmp_path / "new", "new", [*joining, f"workers.bind-port = {port}"])

    def serve() -> str:
        app, address = Steps().app("worker"), f"http://127.0.0.1:{port}"
        with restate_node.connect(app, address, name="shop", version="v1") as node:
            return node.request("POST", "/Shop/work", ["step", 0])

    def serves() -> bool:
        with suppress(EmbeddingError):
            return serve() == "worker"
        return False

    try:
        old.start().wait_ready()
        new.start().wait_ready()
        with pytest.raises(EmbeddingError, match=r"all nodes of the cluster run 0\.5\.0 or newer"):
            serve()
        assert old.terminate().code == 0
        old.release = None
        old.start().wait_ready()
        eventually(serves, 90, "the worker serves", [old, new])
    finally:
        end([old, new])
