"""A node that has lost its disk provisions a second cluster, and then its own returns."""

from __future__ import annotations

import asyncio
from dataclasses import replace

import pytest

from restate_node.protocol.formation import why_second_cluster
from restate_node.types.messages.fabric import Hello
from restate_node.types.options.metadata_client import MetadataClientOptions
from tests.node.node_world import NodeWorld, run
from tests.protocol.log.test_rereplication import log_servers
from tests.waiting import until

ALONE = MetadataClientOptions(addresses=())


@pytest.mark.parametrize(
    ("states", "changes", "stops"),
    [
        ("w", {}, True),
        ("ww", {}, False),
        ("w", {"callee": None}, False),  # It only lists this address.
        ("w", {"callee": "other"}, False),  # This node has inherited the address.
        ("w", {"cluster_name": "other"}, False),
        ("w", {"fingerprint": 0}, False),
        ("w", {"fingerprint": 1}, False),
        ("w", {"fingerprint": 2}, False),  # This cluster was restored from its backup.
    ],
)
def test_which_call_stops_a_node(states, changes, stops) -> None:
    """Goal: only a lone node stops, for a cluster of its name with a node here. How: a table."""
    nodes = replace(log_servers(states), cluster_fingerprint=1, restored_from=2)
    call = {
        "cluster_name": nodes.cluster_name,
        "fingerprint": 3,
        "callee": nodes.all_nodes()[0].name,
    }
    greeting = Hello(protocol_version=1, node=None, lane=0, **call | changes)
    assert bool(why_second_cluster(greeting, nodes, nodes.all_nodes()[0].name)) is stops


@pytest.mark.medium
@pytest.mark.parametrize("others", [["node-2"], ["node-2", "node-3"]], ids=len)
def test_the_first_cluster_returns_late(others: list[str]) -> None:
    """Goal: the node stops, does not start again, and its advice works."""

    async def scenario(world: NodeWorld) -> None:
        world.start("node-1", metadata_client=ALONE)
        for name in others:
            world.start(name)
        await world.ready("node-1", *others)
        await asyncio.sleep(10)
        first_cluster = world.nodes["node-2"].cache.fingerprint
        for name in ("node-1", *others):
            world.kill(name)
        world.volume("node-1").wipe()
        world.start("node-1", metadata_client=ALONE)
        await until(lambda: "node-1" in world.nodes and world.nodes["node-1"].ready.value)
        await asyncio.sleep(60)
        for name in others:
            world.start(name)
        await until(lambda: "node-1" in world.causes)
        assert "another cluster 'test'" in world.causes["node-1"].reason

        world.kill("node-1")
        world.start("node-1", metadata_client=ALONE)
        await until(lambda: "node-1" in world.errors)
        assert "delete node-1/SECOND_CLUSTER" in str(world.errors["node-1"])

        if len(others) > 1:  # Otherwise the first cluster has no majority.
            world.loop.kill(world._lives["node-1"])
            world.volume("node-1").wipe()
            world.start("node-1", metadata_client=ALONE)
            await until(lambda: "node-1" in world.nodes and world.nodes["node-1"].cache.me)
            assert world.nodes["node-1"].cache.fingerprint == first_cluster

    run(scenario)
