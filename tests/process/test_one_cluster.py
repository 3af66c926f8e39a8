"""Three new processes find each other and are one cluster."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path

import pytest

from restate_node.version import __version__
from tests.process.node_processes import NodeProcess, end
from tests.process.released import unpack_release
from tests.process.test_three_nodes import CLUSTER, trio

pytestmark = pytest.mark.process

NAMES = {"node-1", "node-2", "node-3"}


def members(node: NodeProcess) -> set[str]:
    """The names of all nodes of its cluster."""
    return {row["name"] for row in node.ctl_json("nodes", "list")["nodes"]}


def start_all(nodes: Sequence[NodeProcess]) -> None:
    for node in nodes:
        node.start()
    for node in nodes:
        node.wait_ready()


@pytest.mark.slow
def test_three_equal_nodes_are_one_cluster(tmp_path: Path) -> None:
    """Goal: no node needs to be special. How: each has `auto-provision` and its own address first,
    and all start at once.
    """
    nodes = trio(tmp_path)
    for node in nodes:
        others = [f'"{other.address}"' for other in nodes if other is not node]
        addresses = ", ".join([f'"{node.address}"', *others])
        node.keys = [
            *CLUSTER,
            "auto-provision = true",
            f"metadata-client.addresses = [{addresses}]",
        ]
    try:
        start_all(nodes)
        assert [members(node) for node in nodes] == [NAMES] * 3
        assert "Traceback" not in "".join(node.log.read_text("utf-8") for node in nodes)
    finally:
        end(nodes)


@pytest.mark.slow
def test_nodes_of_two_releases_are_one_cluster(tmp_path: Path) -> None:
    """Goal: a cluster grows during an upgrade. How: new nodes join one of the last release."""
    nodes = trio(tmp_path)
    nodes[0].release = unpack_release(tmp_path / "release")
    try:
        start_all(nodes)
        assert [members(node) for node in nodes] == [NAMES] * 3
    finally:
        end(nodes)


@pytest.mark.slow
def test_the_last_release_cannot_join_a_new_cluster(tmp_path: Path) -> None:
    """Goal: a new cluster has the new format at once, and the older node names the remedy.
    How: this release founds it.
    """
    founder, older, third = nodes = trio(tmp_path)
    older.release = unpack_release(tmp_path / "release")
    try:
        founder.start()
        third.start()
        assert older.start().ended() == 1
        assert f"start restate-node {__version__} or newer" in older.last_lines().splitlines()[-1]
    finally:
        end(nodes)
