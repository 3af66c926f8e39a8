"""Restarts, lost disks, retirements and changes of roles, with default options, in virtual time."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest

from restate_node.node.health.readiness_monitor import ReadinessMonitor
from restate_node.protocol.diagnosis.evaluation import judge
from restate_node.roles.worker.replica import applier
from restate_node.runtime.task_center import TaskKind
from restate_node.types.log.replication import ReplicationProperty
from restate_node.types.nodes import Role
from restate_node.types.options.metadata_client import MetadataClientOptions
from restate_node.wire.pb.operator_pb2 import RetireNodeRequest, StartRepairRequest
from tests.node.node_world import NodeWorld, run
from tests.node.test_healing import write_key
from tests.waiting import until

NAMES = ("node-1", "node-2", "node-3")
SHARED = {
    "default_replication": ReplicationProperty.of_nodes(2),
    "default_num_partitions": 3,
    "metadata_client": MetadataClientOptions(addresses=tuple(f"http://{n}:5122/" for n in NAMES)),
}


async def start(world: NodeWorld, *names: str, **changes: Any) -> None:
    """Start nodes, with the monitor that a real process runs."""
    for name in names:
        world.start(name, **SHARED | changes)
    await world.ready(*names)
    for name in names:
        node = world.nodes[name]
        await world.run(name, _monitor(node))


async def _monitor(node) -> None:
    node.tasks.spawn(TaskKind.BOOT, "readiness", ReadinessMonitor(node, node.host_not_ready).run())


def obstacle(world: NodeWorld, name: str) -> str | None:
    return world.nodes[name].host_not_ready.value


async def all_ready(world: NodeWorld) -> None:
    await until(lambda: not any(obstacle(world, name) for name in world.nodes))


async def cluster(world: NodeWorld, **changes: Any) -> None:
    await start(world, *NAMES, **changes)
    await all_ready(world)


async def findings(world: NodeWorld, name: str = "node-1") -> list:
    return [*judge(await world.run(name, world.nodes[name].doctor.collect())).findings]


async def refusal(world: NodeWorld, name: str, **changes: Any) -> str:
    world.start(name, **SHARED | changes)
    await until(lambda: name in world.causes)
    world.kill(name)
    return world.causes[name].reason


def test_a_ready_node_has_restored_the_redundancy() -> None:
    """Goal: the next node may go. How: restart each in turn, and diagnose when it is ready."""

    async def scenario(world: NodeWorld) -> None:
        await cluster(world)
        for name in NAMES:
            assert await findings(world) == []
            world.kill(name)
            await asyncio.sleep(4)
            [down] = await findings(world, min(world.nodes))
            assert "wait for its return until" in down.summary and "in 5 min" in down.summary
            assert not any(obstacle(world, other) for other in world.nodes)
            await start(world, name)
            await all_ready(world)

    run(scenario)


def test_a_cluster_that_lacks_a_node_becomes_ready() -> None:
    """Goal: no node waits for one that is down. How: a lone founder, and two of three."""

    async def scenario(world: NodeWorld) -> None:
        await start(world, "node-1", metadata_client=MetadataClientOptions())
        await all_ready(world)
        await start(world, "node-2", "node-3")
        await all_ready(world)
        for name in NAMES:
            world.kill(name)
        await start(world, "node-2", "node-3")
        await all_ready(world)
        assert sum(map(world.leads, world.nodes)) == 3

    run(scenario)


def test_a_node_that_its_peers_cannot_reach_is_not_ready() -> None:
    """Goal: an outdated DNS answer stops a drain. How: it returns at another address."""

    async def scenario(world: NodeWorld) -> None:
        await cluster(world)
        world.kill("node-3")
        world.published["node-3"] = "http://node-3:1/"
        await start(world, "node-3")
        await asyncio.sleep(10)
        assert "cannot reach this node" in obstacle(world, "node-3")

    run(scenario)


def test_a_node_with_an_empty_disk_waits_for_one_command() -> None:
    """Goal: it stays up without a vote, also after a restart, and is whole once it is ready.
    How: wipe it, repair it, and kill another node.
    """

    async def scenario(world: NodeWorld) -> None:
        await cluster(world)
        await write_key(world, "before")
        me = world.nodes["node-3"].cache.me
        for is_first in (True, False):
            world.kill("node-3")
            if is_first:
                world.volume("node-3").wipe()
            await start(world, "node-3")
            await asyncio.sleep(4)
            node, [lost] = world.nodes["node-3"], await findings(world)
            assert lost.remedy.command in obstacle(world, "node-3") == node.cannot_write()
            assert node.metadata_server.has_lost_vote
            assert node.cache.stores_generation_of(me.id) == me.generation, (
                "the old disk may return"
            )
        repairs = node.parts.log_server.repairs
        await world.run("node-3", repairs.start_repair(StartRepairRequest(node=me.id)))
        await all_ready(world)
        assert node.cache.stores_generation_of(me.id) == node.cache.me.generation
        assert await findings(world) == [] and node.cannot_write() is None
        world.kill("node-2")
        await until(lambda: sum(map(world.leads, world.nodes)) == 3)
        await write_key(world, "after")

    run(scenario)


def test_a_retired_node_does_not_join_again() -> None:
    """Goal: a service manager may restart it. How: with its data, and then without."""

    async def scenario(world: NodeWorld) -> None:
        await cluster(world)
        first = world.nodes["node-1"]
        request = RetireNodeRequest(node=world.nodes["node-3"].cache.me.id)
        while "node-3" not in world.causes:
            await world.run("node-1", first.parts.admin.retirements.retire_node(request))
            await asyncio.sleep(0.3)
        world.kill("node-3")
        assert "does not join again" in await refusal(world, "node-3")
        assert len(first.cache.nodes.value.nodes) == 3
        world.volume("node-3").wipe()
        await start(world, "node-3")
        assert world.nodes["node-3"].cache.me.id == 4

    run(scenario)


@pytest.mark.parametrize("copies", [1, 2])
def test_a_node_keeps_the_roles_that_it_owes(copies: int) -> None:
    """Goal: the cluster counts on no vote or copy that is gone. How: drop one role at a time."""
    owed = {Role.METADATA_SERVER: "remove-node", Role.LOG_SERVER: "set-storage-state"}
    owed |= {Role.WORKER: "set-worker-state"} if copies == 1 else {}

    async def scenario(world: NodeWorld) -> None:
        await cluster(world, default_replication=ReplicationProperty.of_nodes(copies))
        world.kill("node-3")
        for role, command in owed.items():
            said = await refusal(world, "node-3", roles=tuple(r for r in Role if r is not role))
            assert [one for one in owed.values() if one in said] == [command]
        assert world.nodes["node-1"].cache.nodes.value.by_name("node-3").roles == set(Role)
        await start(world, "node-3", roles=tuple(owed))
        await all_ready(world)

    run(scenario)


@pytest.mark.slow
def test_a_replica_also_catches_up_with_what_was_written_meanwhile(monkeypatch) -> None:
    """Goal: a ready node can lead at once. How: it reads three times as fast as a client writes."""
    apply_run = applier.LogApplier._apply_run

    async def slowly(applier, records) -> None:
        await asyncio.sleep(0 if applier.has_caught_up.is_set() else 0.033 * records.batch.count)
        await apply_run(applier, records)

    monkeypatch.setattr(applier.LogApplier, "_apply_run", slowly)
    monkeypatch.setattr(applier, "READ_BYTES_MAX", 1)

    async def scenario(world: NodeWorld) -> None:
        await cluster(world, default_num_partitions=1)
        name = next(name for name in NAMES[1:] if world.nodes[name].partitions.statuses())
        world.kill(name)
        await asyncio.sleep(3)
        for _ in range(300):
            await write_key(world, "key")
        await start(world, name)
        while obstacle(world, name):
            last = await write_key(world, "key")
            await asyncio.sleep(0.1)
        assert last > 430, "the 100 records of the first round take a further one"

    run(scenario)
