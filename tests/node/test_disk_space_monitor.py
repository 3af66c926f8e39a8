"""What a node does while its disk fills up, and afterwards."""

from __future__ import annotations

import asyncio

import pytest

from restate_node.node.health.disk_space_monitor import POLL_S, RESERVED_FILE, DiskSpaceMonitor
from restate_node.protocol.disk_space import reserve_bytes
from restate_node.runtime.simulated.disk import SimDisk
from restate_node.runtime.simulated.hosts import SimClock
from restate_node.types.ids import LogId, PartitionId
from restate_node.types.log.replication import ReplicationProperty
from restate_node.types.messages.processors import PatchState, ProposeReply
from restate_node.types.options.worker import WorkerOptions
from tests.node.node_world import NodeWorld, run
from tests.waiting import until


def test_the_reserved_file_is_given_back_and_made_again() -> None:
    """Goal: the node stops in time, and goes on by itself. How: other files take all space, leave
    some, and leave enough.
    """

    async def scenario(world: NodeWorld) -> None:
        volume = world.volume("node-1")
        disk = SimDisk(volume, world.loop.boot("node-1"))
        watch = DiskSpaceMonitor(disk, SimClock(world.loop))
        watching = asyncio.create_task(watch.run())
        await until(lambda: disk.exists(RESERVED_FILE))
        assert watch.no_room() is None
        reserved_bytes = volume.used_bytes
        volume.capacity_bytes = volume.used_bytes + 1
        await until(lambda: not disk.exists(RESERVED_FILE))
        assert "full" in (watch.no_room() or "")
        volume.capacity_bytes = 3 * reserved_bytes - 1
        await asyncio.sleep(10)
        assert not watch.has_room and not disk.exists(RESERVED_FILE)
        volume.capacity_bytes = 3 * reserved_bytes
        await until(lambda: disk.exists(RESERVED_FILE))
        assert watch.has_room
        assert DiskSpaceMonitor(disk, SimClock(world.loop)).has_room and not disk.exists(
            RESERVED_FILE
        )
        watching.cancel()

    run(scenario)


def test_new_work_does_not_wait_for_the_next_look() -> None:
    """Goal: fast callers do not take the space that running calls need. How: the disk fills in a
    tenth of the usual interval.
    """

    async def scenario(world: NodeWorld) -> None:
        volume = world.volume("node-1")
        watch = DiskSpaceMonitor(SimDisk(volume, world.loop.boot("node-1")), SimClock(world.loop))
        assert watch.no_room() is None
        volume.capacity_bytes = 1
        await asyncio.sleep(POLL_S / 10)
        assert "full" in (watch.no_room() or "")

    run(scenario)


@pytest.mark.parametrize(
    ("room", "log", "is_asked"),
    [(1.8, 0.5, False), (0, 2.9, False), (1.8, 1.3, True), (2.2, 0.5, True)],
)
def test_other_leaders_hurry_only_if_a_trim_gives_room(
    room: float, log: float, is_asked: bool
) -> None:
    """Goal: other programs' files cause no rounds of snapshots. How: a table, in reserves."""

    async def scenario(world: NodeWorld) -> None:
        volume = world.volume("node-1")
        disk = SimDisk(volume, world.loop.boot("node-1"))
        reserve = reserve_bytes(disk.space().size_bytes)
        volume.capacity_bytes = int(room * reserve)
        watch = DiskSpaceMonitor(disk, SimClock(world.loop))
        watch.log_bytes = lambda: int(log * reserve)
        watching = asyncio.create_task(watch.run())
        await until(lambda: watch.is_crowded)
        assert watch.needs_trim == is_asked
        watching.cancel()

    run(scenario)


def test_a_node_survives_a_full_disk() -> None:
    """Goal: the same process goes on when there is space. How: no byte is free before the new
    cluster has partitions; when there is space, the node leads all of them.
    """

    async def scenario(world: NodeWorld) -> None:
        world.start("node-1")
        await world.ready("node-1")
        node, volume = world.nodes["node-1"], world.volume("node-1")
        volume.capacity_bytes = 0
        await asyncio.sleep(30)
        assert not node.disk_watch.has_room and world.leads("node-1") < 2
        volume.capacity_bytes = None
        await until(lambda: world.leads("node-1") == 2 and node.disk_watch.has_room)
        assert not world.causes and not world.errors

    run(scenario)


def test_a_log_that_fills_the_disk_is_trimmed_early() -> None:
    """Goal: the node asks for a trim, and the leader skips the delay. How: writes that replace
    each other, and then a disk with less room than their log takes.
    """

    async def scenario(world: NodeWorld) -> None:
        worker = WorkerOptions(trim_delay_interval_ms=600_000)
        world.start("node-1", default_num_partitions=1, worker=worker)
        await world.ready("node-1")
        parts, volume = world.nodes["node-1"].parts, world.volume("node-1")
        write = PatchState(PartitionId(0), "Service", "key", {"value": bytes(10_000)})
        for _ in range(15):
            await world.run("node-1", parts.calls.call(0, lambda _: write, ProposeReply))
        await asyncio.sleep(40)
        assert await world.run("node-1", parts.log.bifrost.trim_point(LogId(0))) == 0
        volume.capacity_bytes = volume.used_bytes + 80_000
        await asyncio.sleep(20)
        assert await world.run("node-1", parts.log.bifrost.trim_point(LogId(0))) >= 15

    run(scenario)


def test_a_node_starts_on_a_full_disk() -> None:
    """Goal: the order of restart and cleaning up does not matter. How: restart while no byte is
    free, and make space later.
    """

    async def scenario(world: NodeWorld) -> None:
        world.start("node-1")
        await world.ready("node-1")
        await until(lambda: world.leads("node-1") == 2)
        world.kill("node-1")
        world.volume("node-1").capacity_bytes = 0
        world.start("node-1")
        await asyncio.sleep(30)
        assert not world.nodes["node-1"].ready.value and not world.causes and not world.errors
        world.volume("node-1").capacity_bytes = None
        await world.ready("node-1")
        await until(lambda: world.leads("node-1") == 2)

    run(scenario)


def test_others_lead_while_a_disk_is_full() -> None:
    """Goal: partitions go on where there is space. How: fill the disk of a leader, completely."""
    names = ("node-1", "node-2", "node-3")

    async def scenario(world: NodeWorld) -> None:
        for name in names:
            world.start(name, default_replication=ReplicationProperty.of_nodes(2))
        await world.ready(*names)
        await until(lambda: sum(map(world.leads, names)) == 2)
        servers = [world.nodes[name].metadata_server for name in names]
        await until(lambda: all(len(server.status().voters) == 3 for server in servers))
        full = max(names, key=world.leads)
        world.volume(full).capacity_bytes = 0
        others = [name for name in names if name != full]
        await until(lambda: sum(map(world.leads, others)) == 2 and not world.leads(full))
        assert not world.causes and not world.errors

    run(scenario)
