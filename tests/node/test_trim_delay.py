"""How long a node with default durability keeps the records that its stores have flushed."""

from __future__ import annotations

import asyncio

import pytest

from restate_node.types.diagnosis.facts import GetFacts, NodeFacts
from restate_node.types.options.snapshots import SnapshotOptions
from restate_node.types.options.worker import WorkerOptions
from tests.node.node_world import NodeWorld, run
from tests.node.test_healing import KEYS, configure, has_all_keys, start, trim_point, write_keys
from tests.waiting import until

pytestmark = pytest.mark.medium
DEFAULT = WorkerOptions()


def test_a_single_node_trims_at_once_and_can_still_grow() -> None:
    """Goal: no log after a minute, and yet a second replica. How: add a node after the trim."""

    async def scenario(world: NodeWorld) -> None:
        await start(world, 1, worker=DEFAULT)
        await write_keys(world)
        await asyncio.sleep(60)
        assert await trim_point(world) >= len(KEYS)
        await start(world, 2, worker=DEFAULT)
        await configure(world, partitions=2, logs=2)
        await until(lambda: has_all_keys(world, "node-2"), 120)

    run(scenario)


@pytest.mark.parametrize(
    ("nodes", "worker"),
    [
        ((1,), WorkerOptions(trim_delay_interval_ms=600_000)),
        ((1,), WorkerOptions(snapshots=SnapshotOptions(from_peers=False))),
        ((1, 2), DEFAULT),
    ],
    ids=["a set delay", "no stores from peers", "two workers"],
)
def test_other_nodes_wait(nodes, worker) -> None:
    """Goal: the log stays while the user, or another replica, may want it. How: wait 90 s."""

    async def scenario(world: NodeWorld) -> None:
        await start(world, *nodes, worker=worker)
        await write_keys(world)
        await asyncio.sleep(90)
        assert await trim_point(world) == 0

    run(scenario)


def test_an_unset_delay_is_no_difference_for_doctor() -> None:
    """Goal: no finding beside a node that reports 10m. How: ask for the facts."""

    async def scenario(world: NodeWorld) -> None:
        await start(world, 1, worker=DEFAULT)
        asking = world.nodes["node-1"].fabric.call(1, GetFacts(), NodeFacts)
        facts = await world.run("node-1", asking)
        assert facts.options["worker.trim-delay-interval"] == "10m"

    run(scenario)
