"""A node grows to three with default options, and then loses its disk."""

from __future__ import annotations

import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.process.node_processes import READY_WITHIN_S, NodeProcess, end, eventually

pytestmark = [pytest.mark.process, pytest.mark.slow]

FEW = "default-num-partitions = 2"


@pytest.fixture
def nodes(tmp_path: Path) -> Iterator[list[NodeProcess]]:
    """Only the later nodes list a peer."""
    first = NodeProcess(tmp_path, "n1", [FEW])
    keys = [FEW, f'metadata-client.addresses = ["{first.address}"]']
    nodes = [first, *(NodeProcess(tmp_path, name, keys) for name in ("n2", "n3"))]
    yield nodes
    end(nodes)


def grow(nodes: list[NodeProcess]) -> str:
    """Start the later nodes, and return the configuration of the settled cluster."""
    for node in [node.start() for node in nodes[1:]]:
        node.wait_ready()
    assert nodes[0].ctl("doctor", "--wait", "50s").code == 0
    return nodes[0].ctl("config", "get").out


def test_the_first_node_returns_with_an_empty_disk(nodes: list[NodeProcess]) -> None:
    """Goal: there are two copies, and no second cluster. How: the node comes back under another
    name, and then under its own.
    """
    first = nodes[0].start().wait_ready()
    assert first.patch_state("ann", b"1") == 202
    assert grow(nodes).count("{node: 2}") == 2
    first.kill()
    shutil.rmtree(first.data / first.name)
    eventually(lambda: "is down" in nodes[1].ctl("doctor").out, READY_WITHIN_S, "it is down", nodes)

    first.name = "stranger"
    assert first.start().ended() == 1 and "has no node 'stranger'" in first.last_lines()
    first.name = "n1"
    first.start()
    repair = ("replicated-loglet", "repair", "--node", "n1")
    eventually(lambda: first.ctl(*repair).code == 0, READY_WITHIN_S, "it is repaired", nodes)
    assert first.ctl("doctor", "--wait", "50s").code == 0
    assert first.ctl_json("sql", "select service_key from state") == [{"service_key": "ann"}]


@pytest.mark.parametrize("is_chosen", [False, True])
def test_one_copy_stays_only_if_it_was_chosen(nodes: list[NodeProcess], is_chosen: bool) -> None:
    """Goal: `provision` chooses nothing by itself, but `config set` does. How: both, then grow."""
    first = nodes[0]
    first.keys = [FEW, "auto-provision = false"]
    first.start()
    eventually(lambda: first.ctl("provision").code == 0, READY_WITHIN_S, "it is provisioned", nodes)
    first.wait_ready()
    if is_chosen:
        assert first.ctl("config", "set", "--replication", "1").code == 0
    assert grow(nodes).count("{node: 1}" if is_chosen else "{node: 2}") == 2
