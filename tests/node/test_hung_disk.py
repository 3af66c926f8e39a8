"""A hung disk stops the tasks that need it, and never the event loop. In virtual time."""

from __future__ import annotations

import asyncio

import pytest
from structlog.testing import capture_logs

from restate_node.node.config import resolution
from restate_node.node.members.retirement import MemberRetirement
from restate_node.protocol.member_plan import MemberAction
from restate_node.roles.log_server.log_store import STORE_OPTIONS, LogStore
from restate_node.roles.log_server.rewrite import DAMAGED, rewrite
from restate_node.roles.log_server.writer import Writer
from restate_node.roles.worker.backup.workspace import Workspace
from restate_node.roles.worker.store_jobs import StoreJobPool
from restate_node.runtime.simulated.disk import SimDisk
from restate_node.types.archives.backups import Progress
from restate_node.types.cluster.hosts import member_directory, member_name
from restate_node.worker_pool.holder_file import HOLDERS_FILE, PROMPT_HOLDERS_MAX, WRITE_TIMEOUT_S
from tests.node.node_world import NodeWorld, run
from tests.waiting import until
from tests.workers.step_lab import in_lab

HANG_S = 30.0
ROUNDING_S = 1e-9
"""A sleep until the end of a hang can end one floating-point step before it."""


@pytest.fixture
def blocked(monkeypatch) -> list[str]:
    """The calls that a real disk would have blocked until the end of its hang."""
    calls = []

    def record(name):
        def call(disk, path, *arguments):
            if asyncio.get_running_loop().time() < disk._volume.stalled_until - ROUNDING_S:
                calls.append(f"{name} {path}")
            return original(disk, path, *arguments)

        original = getattr(SimDisk, name)
        monkeypatch.setattr(SimDisk, name, call)

    for name in ("open_store", "rename", "write_file"):
        record(name)
    return calls


@pytest.mark.slow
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


def test_the_repair_of_a_log_store_waits_for_the_disk(blocked) -> None:
    """Goal: it opens its copy after the hang. How: rewrite an idle store on a stalled disk."""

    async def scenario(world: NodeWorld) -> None:
        disk = SimDisk(world.volume("host"), world.loop.boot("host"))
        store = LogStore.open(disk)
        writer = Writer(store.store, pytest.fail, store.corruption.note_files)
        running = asyncio.create_task(writer.run())
        disk._volume.stall(HANG_S)
        await rewrite(store, writer, disk, lambda _: True)
        running.cancel()
        assert disk.exists(DAMAGED)

    run(scenario)
    assert blocked == []


def test_work_on_a_backup_waits_for_the_disk(blocked) -> None:
    """Goal: it opens its stores after the hang. How: enter a workspace on a stalled disk."""

    async def scenario(world: NodeWorld) -> None:
        disk = SimDisk(world.volume("host"), world.loop.boot("host"))
        disk._volume.stall(HANG_S)
        async with Workspace(disk, "replay", Progress(), StoreJobPool(disk)).cleaned_up():
            await disk.open_store("replay/0", STORE_OPTIONS).close()

    run(scenario)
    assert blocked == []


def test_the_mark_of_a_retiring_member_waits_for_the_disk(blocked) -> None:
    """Goal: it is written after the hang. How: the first member's disk stalls before it decides."""

    async def scenario(world: NodeWorld) -> None:
        world.start("node-1")
        world.start("node-2")
        await world.ready("node-1", "node-2")
        await until(lambda: world.leads("node-1") and world.leads("node-2"))
        first = world.nodes["node-1"]
        retirement = MemberRetirement(first, first.running, 2)
        retirement._name = "node-2"  # This world has no further members.
        first.ports.disk._volume.stall(HANG_S)
        assert await world.run("node-1", retirement.action(is_wanted=False)) is MemberAction.RETIRE
        assert first.ports.disk.exists(f"{member_directory(2)}.retiring")

    run(scenario)
    assert blocked == []


@pytest.mark.slow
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
async def test_each_worker_of_a_large_deploy_waits_for_its_own_write(lab):
    """Goal: none serves before it is stored, or waits for later ones. How: they join faster than
    the disk writes, and are so many that other changes of the file are delayed.
    """

    async def handler(ctx):
        return None

    async def join(number: int) -> None:
        await asyncio.sleep(number * 0.05)
        worker = await asyncio.wait_for(lab.add_worker("node-1", settle_s=0), WRITE_TIMEOUT_S / 2)
        assert f'"{worker.life.host}"'.encode() in volume.files[HOLDERS_FILE]

    await lab.open(handler)
    volume = lab.world.volume("node-1")
    volume.slow_seconds = 0.1
    await asyncio.gather(*map(join, range(2 * PROMPT_HOLDERS_MAX)))


@in_lab
async def test_a_failed_write_of_the_holders_is_logged_and_retried(lab):
    """Goal: a later restart waits for the worker's steps. How: it joins while the disk is full."""

    async def handler(ctx):
        return None

    await lab.open(handler)
    volume = lab.world.volume("node-1")
    volume.capacity_bytes = 0
    with capture_logs() as lines:
        worker = await asyncio.wait_for(lab.add_worker("node-1"), 2)
        await asyncio.sleep(10)
    volume.capacity_bytes = None
    await until(lambda: worker.life.host.encode() in volume.files[HOLDERS_FILE], WRITE_TIMEOUT_S)
    assert [line["event"] for line in lines].count("lease holders not stored yet") == 1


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


async def slowly(work):
    """In place of `in_thread`, it delays the file of holders, and not the log."""
    await asyncio.sleep(HANG_S)
    return work()


@in_lab
async def test_a_single_node_starts_no_step_on_a_worker_that_it_has_not_stored(lab, monkeypatch):
    """Goal: no other node would remember it. How: only that write takes long; `connect` returns."""

    async def handler(ctx):
        return disk.read_file(HOLDERS_FILE).decode()

    await lab.open(handler, ())
    node = lab.world.nodes["node-1"]
    disk = node.ports.disk
    await lab.workers.popitem()[1].stop()
    monkeypatch.setattr(disk, "in_thread", slowly)
    worker = await asyncio.wait_for(lab.add_worker(), 2)
    assert [one.is_stuck for one in node.workers.local] == [False]
    assert worker.life.host in await lab.call()


@pytest.mark.medium
@pytest.mark.parametrize("peer", ["member", "cut off"])
@in_lab
async def test_only_another_host_that_knows_a_worker_replaces_the_file(lab, monkeypatch, peer):
    """Goal: no step starts that a crash of this host would repeat. How: the write takes long, and
    the other node shares the host, or still counts as alive but hears nothing.
    """

    async def handler(ctx):
        return disk.read_file(HOLDERS_FILE).decode()

    await lab.open(handler, ())
    await lab.workers.popitem()[1].stop()
    name = member_name("node-1", 2) if peer == "member" else "node-2"
    monkeypatch.setattr(resolution, "check_name", lambda *_: None)  # It refuses that of a member.
    lab.world.start("node-2", node_name=name, roles=("http-ingress",))
    await lab.world.ready("node-2")
    await asyncio.sleep(5)
    disk = lab.world.nodes["node-1"].ports.disk
    monkeypatch.setattr(disk, "in_thread", slowly)
    if peer == "cut off":
        lab.world.network.cut("node-1", "node-2")
    worker = await lab.add_worker("node-1")
    assert worker.life.host in await lab.call()


@in_lab
async def test_a_worker_that_returns_after_its_lease_is_stored_again(lab, monkeypatch):
    """Goal: a restart waits for its new steps. How: it returns with a step, to a slow disk."""

    async def handler(ctx):
        if ctx.key() == "old":
            await lab.step(ctx, "step", 2 * HANG_S)
        return disk.read_file(HOLDERS_FILE).decode()

    await lab.open(handler, ("node-1",))
    disk = lab.world.nodes["node-1"].ports.disk
    (life,) = lab.workers
    old = lab.call("old")
    await lab.begun()
    lab.world.network.cut(life.host, "node-1")
    await until(lambda: disk.read_file(HOLDERS_FILE) == b"[]")
    monkeypatch.setattr(disk, "in_thread", slowly)
    lab.world.network.heal()
    assert life.host in await lab.call("new")
    await old


@in_lab
async def test_a_worker_that_is_in_the_file_waits_for_no_write(lab, monkeypatch):
    """Goal: calls go on at once. How: it reconnects to a restarted node, whose writes are slow."""

    async def handler(ctx):
        return None

    await lab.open(handler, ("node-1",))
    world = lab.world
    world.kill("node-1")
    world.start("node-1")
    await world.ready("node-1")
    monkeypatch.setattr(world.nodes["node-1"].ports.disk, "in_thread", slowly)
    await world.run("node-1", world._open_port("node-1"))
    await asyncio.wait_for(lab.call(), HANG_S / 3)
