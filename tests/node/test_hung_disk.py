"""A hung disk stops the tasks that need it, and never the event loop. In virtual time."""

from __future__ import annotations

import asyncio

import pytest

from restate_node.runtime.simulated.disk import SimDisk
from restate_node.workers.holder_file import HOLDERS_FILE
from tests.node.node_world import NodeWorld, run
from tests.waiting import until
from tests.workers.step_lab import in_lab

HANG_S = 30.0


@pytest.fixture
def blocked(monkeypatch) -> list[str]:
    """The calls that a real disk would have blocked until the end of its hang."""
    calls = []

    def record(name):
        def call(disk, path, *arguments):
            if asyncio.get_running_loop().time() < disk._volume.stalled_until:
                calls.append(f"{name} {path}")
            return original(disk, path, *arguments)

        original = getattr(SimDisk, name)
        monkeypatch.setattr(SimDisk, name, call)

    for name in ("open_store", "rename", "write_file"):
        record(name)
    return calls


def test_the_store_of_a_moved_partition_waits_for_the_disk(blocked) -> None:
    """Goal: it is deleted after the hang. How: the disk hangs just after a partition has moved."""

    async def scenario(world: NodeWorld) -> None:
        world.start("node-1")
        await world.ready("node-1")
        await until(lambda: world.leads("node-1") == 2)
        world.start("node-2")
        await world.ready("node-2")
        await until(lambda: world.leads("node-2") == 1)
        disk = world.nodes["node-1"].ports.disk
        disk._volume.stall(HANG_S)
        await until(lambda: not (disk.exists("db/0") and disk.exists("db/1")), within_s=200)

    run(scenario)
    assert blocked == []


@in_lab
async def test_a_worker_joins_a_node_whose_disk_hangs(lab, blocked):
    """Goal: a deploy goes on, and the node stores the worker later. How: stall one of three."""

    async def handler(ctx):
        return await lab.step(ctx, "step", 0)

    await lab.open(handler, ("node-1",), size=3)
    node = lab.world.nodes["node-3"]
    node.ports.disk._volume.stall(HANG_S)
    worker = await asyncio.wait_for(lab.add_worker("node-3"), 2)
    assert [one.has_room for one in node.workers.local] == [True]
    await until(lambda: worker.life.host.encode() in node.ports.disk.read_file(HOLDERS_FILE), 60)
    assert blocked == []


@in_lab
async def test_a_worker_is_stored_before_its_first_step(lab):
    """Goal: a restart at any moment waits for the step. How: a call waits, and the disk is slow."""

    async def handler(ctx):
        return disk.read_file(HOLDERS_FILE).decode()

    await lab.open(handler, ())
    disk = lab.world.nodes["node-1"].ports.disk
    await lab.workers.popitem()[1].stop()
    call = lab.call()
    await asyncio.sleep(1)
    disk._volume.slow_seconds = 0.3
    worker = await lab.add_worker()
    assert worker.life.host in await call


@in_lab
async def test_a_stopping_node_forgets_the_workers_that_have_left(lab):
    """Goal: its next start waits for nobody. How: stop it while the file is being written."""

    async def handler(ctx):
        return None

    await lab.open(handler)
    node = lab.world.nodes["node-1"]
    volume = node.ports.disk._volume
    volume.slow_seconds = 5.0
    while lab.workers:
        await lab.workers.popitem()[1].stop()
    await until(lambda: not node.workers.local.holders)
    volume.slow_seconds = 0.0
    assert volume.files[HOLDERS_FILE] != b"[]"
    node.tasks.request_shutdown("a test")
    await until(lambda: volume.files[HOLDERS_FILE] == b"[]", 3)
