"""A node that starts with an older copy of its stores notices it, and a sound node never does."""

from __future__ import annotations

import asyncio
from dataclasses import replace

import pytest

from restate_node.cluster.store_generations import FILE, StoreGenerations
from restate_node.node.hosted_roles import log_server
from restate_node.roles.log_server.log_store import DIRECTORY as LOG_STORE
from restate_node.roles.metadata_server.storage import DIRECTORY as METADATA_STORE
from restate_node.runtime.ports import StoreError
from restate_node.runtime.simulated.disk import SimDisk
from restate_node.runtime.simulated.links import FirewallRule
from restate_node.runtime.simulated.volume import VolumeSnapshot
from restate_node.types.ids import PlainNodeId
from restate_node.types.messages.metadata import MetadataServerPhase
from restate_node.types.nodes import NodeLocation, Role, StorageState
from restate_node.types.options.log_server import LogServerOptions
from restate_node.wire.metadata_keys import NODES_CONFIGURATION_KEY
from restate_node.wire.nodes import decode_nodes_configuration, encode_nodes_configuration
from tests.node.node_world import NodeWorld, run
from tests.waiting import until

ALL = ("node-1", "node-2", "node-3")
FIRST = PlainNodeId(1)
LOST = "it has detected that it has lost its data"


def votes(world: NodeWorld, name: str) -> bool:
    return world.nodes[name].metadata_server.phase is MetadataServerPhase.MEMBER


async def start(world: NodeWorld, *names: str) -> None:
    """Start the nodes, and wait until they vote and all know their generations."""
    for name in names:
        world.start(name)
    await world.ready(*names)
    await until(lambda: all(votes(world, name) for name in names))
    await until(lambda: len({node.cache.nodes.value.version for node in world.nodes.values()}) == 1)


async def copy_and_restart(world: NodeWorld) -> VolumeSnapshot:
    world.kill("node-1")
    copy = world.volume("node-1").copy()
    await start(world, "node-1")
    return copy


async def error_of(world: NodeWorld, name: str) -> str:
    await until(lambda: name in world.causes)
    return str(world.causes[name].error)


def storage_state(world: NodeWorld) -> StorageState:
    return world.nodes["node-2"].cache.nodes.value.node(FIRST).storage_state


async def edit_first_node(world: NodeWorld, at: str, **changes: object) -> None:
    def edit(blob: bytes) -> bytes:
        nodes = decode_nodes_configuration(blob)
        return encode_nodes_configuration(nodes.updated(replace(nodes.node(FIRST), **changes), 1))

    await world.run(at, world.nodes[at].client.update(NODES_CONFIGURATION_KEY, edit))


@pytest.mark.slow_after(1)
@pytest.mark.medium
@pytest.mark.parametrize("seed", range(4))
def test_an_older_copy_forms_no_majority_with_a_node_that_was_away(seed: int) -> None:
    """Goal: what the two others confirmed stays. How: only the copy and the absent node start;
    neither joins until the third is back, and then the copy has lost its data.
    """

    async def scenario(world: NodeWorld) -> None:
        await start(world, *ALL)
        copy = await copy_and_restart(world)
        for name in ALL:
            world.kill(name)
        world.volume("node-1").restore(copy)
        world.start("node-1")
        world.start("node-3")
        await asyncio.sleep(10)
        assert [world.nodes[name].cache.me for name in ("node-1", "node-3")] == [None, None]
        assert "is an older copy" in world.nodes["node-1"].metadata_server.refusal
        world.start("node-2")
        assert LOST in await error_of(world, "node-1")
        await world.ready("node-2", "node-3")
        await until(lambda: storage_state(world) is StorageState.DATA_LOSS)

    run(scenario, seed)


def test_an_older_log_store_has_lost_its_data_at_every_start() -> None:
    """Goal: the finding is not forgotten, and a repair is possible. How: start three times."""

    async def scenario(world: NodeWorld) -> None:
        await start(world, *ALL)
        copy = await copy_and_restart(world)
        world.kill("node-1")
        world.volume("node-1").restore(copy, LOG_STORE)
        for _ in range(2):
            world.start("node-1")
            assert LOST in await error_of(world, "node-1")
            world.kill("node-1")
        world.start("node-1", log_server=LogServerOptions(repair_after_data_loss=True))
        await world.ready("node-1")
        assert storage_state(world) is StorageState.DATA_LOSS
        assert votes(world, "node-1")

    run(scenario)


def test_an_older_metadata_store_does_not_vote_at_any_start() -> None:
    """Goal: the node serves without its vote. How: it knows no address but its own."""

    async def scenario(world: NodeWorld) -> None:
        await start(world, *ALL)
        copy = await copy_and_restart(world)
        world.kill("node-1")
        world.volume("node-1").restore(copy, METADATA_STORE)
        for _ in range(2):
            world.start("node-1")
            await world.ready("node-1")
            assert not votes(world, "node-1")
            assert "metadata-server add-node" in world.nodes["node-1"].metadata_server.refusal
            assert storage_state(world) is StorageState.READ_WRITE
            world.kill("node-1")

    run(scenario)


@pytest.mark.parametrize(("store", "text"), [(LOG_STORE, LOST), (METADATA_STORE, "an older copy")])
def test_a_single_node_with_one_older_store_stops(store: str, text: str) -> None:
    """Goal: no peer is needed to notice it, and the whole copy starts. How: restore both."""

    async def scenario(world: NodeWorld) -> None:
        await start(world, "node-1")
        copy = await copy_and_restart(world)
        world.kill("node-1")
        world.volume("node-1").restore(copy, store)
        world.start("node-1")
        error = await error_of(world, "node-1")
        assert text in error and "whole data directory" in error
        world.kill("node-1")
        world.volume("node-1").restore(copy)
        await start(world, "node-1")

    run(scenario)


def test_a_cold_copy_of_all_nodes_starts() -> None:
    """Goal: a backup of a stopped cluster is no rollback. How: restore it after two starts."""

    async def scenario(world: NodeWorld) -> None:
        copies = []
        for _ in range(3):
            await start(world, *ALL)
            for name in ALL:
                world.kill(name)
            copies.append({name: world.volume(name).copy() for name in ALL})
        for name, copy in copies[0].items():
            world.volume(name).restore(copy)
        await start(world, *ALL)

    run(scenario)


@pytest.mark.medium
@pytest.mark.parametrize("is_new", [False, True])
@pytest.mark.parametrize("written", range(6))
def test_a_crash_during_a_start_is_no_rollback(written: int, is_new: bool, monkeypatch) -> None:
    """Goal: no false alarm. How: two starts end after so many files, and a third one works."""
    write_file, left = SimDisk.write_file, [99]

    def failing(disk: SimDisk, path: str, content: bytes) -> None:
        left[0] -= path.endswith(FILE)
        if left[0] < 0:
            raise StoreError("power lost")
        write_file(disk, path, content)

    monkeypatch.setattr(SimDisk, "write_file", failing)

    async def scenario(world: NodeWorld) -> None:
        if not is_new:
            await start(world, "node-1")
            world.kill("node-1")
        for _ in range(2):
            left[0] = written
            world.start("node-1")
            await asyncio.sleep(2)
            world.kill("node-1")
        left[0] = 99
        await start(world, "node-1")

    run(scenario)


def test_starts_of_an_earlier_release_are_no_rollback(monkeypatch) -> None:
    """Goal: an upgrade raises no alarm, also after going back. How: every second start of the
    cluster writes no generation.
    """

    async def nothing(*_: object) -> None:
        pass

    async def scenario(world: NodeWorld) -> None:
        for is_earlier in (True, False, True, False):
            with monkeypatch.context() as patch:
                if is_earlier:
                    patch.setattr(StoreGenerations, "record", nothing)
                    patch.setattr(log_server, "record_generation", nothing)
                await start(world, *ALL)
                for name in ALL:
                    world.kill(name)

    run(scenario)


def test_a_role_may_pause() -> None:
    """Goal: a store that was not used has missed nothing. How: a start without log server."""

    async def scenario(world: NodeWorld) -> None:
        await start(world, *ALL)
        world.kill("node-1")
        await edit_first_node(world, "node-2", storage_state=StorageState.DISABLED)
        world.start("node-1", roles=(Role.METADATA_SERVER, Role.WORKER))
        await world.ready("node-1")
        world.kill("node-1")
        await edit_first_node(world, "node-2", storage_state=StorageState.READ_WRITE)
        await start(world, "node-1")
        assert storage_state(world) is StorageState.READ_WRITE

    run(scenario)


def test_the_right_disk_may_return_after_starts_with_an_empty_one() -> None:
    """Goal: a volume that was not mounted costs neither vote nor records. How: two starts
    without it; the operator then sets the storage state back.
    """

    async def scenario(world: NodeWorld) -> None:
        await start(world, *ALL)
        world.kill("node-1")
        volume = world.volume("node-1")
        copy = volume.copy()
        volume.wipe()
        peer = replace(
            world.nodes["node-2"].options.metadata_client, addresses=("http://node-2:5122/",)
        )
        for _ in range(2):
            world.start("node-1", metadata_client=peer, auto_provision=False)
            await world.ready("node-1")
            assert world.nodes["node-1"].awaits_repair
            world.kill("node-1")
        volume.restore(copy)
        await edit_first_node(world, "node-2", storage_state=StorageState.READ_WRITE)
        await start(world, "node-1")

    run(scenario)


async def revert_running_node(world: NodeWorld, *, is_leader: bool) -> tuple[str, str]:
    """Put back a snapshot from before a write of metadata. Returns the node, and another one."""
    await start(world, *ALL)
    name = next(n for n in ALL if world.nodes[n].metadata_server.replica.leads is is_leader)
    other, copy = next(n for n in ALL if n != name), world.volume(name).copy()
    await edit_first_node(world, other, location=NodeLocation.parse("region.zone"))
    await asyncio.sleep(1)
    world.kill(name)
    world.volume(name).restore(copy)
    return name, other


@pytest.mark.parametrize(("is_leader", "down_s"), [(False, 0), (True, 0), (True, 5)])
def test_a_snapshot_of_a_running_node_is_an_older_copy(is_leader: bool, down_s: int) -> None:
    """Goal: its log server never serves, and the usual repair applies. How: a follower or the
    leader of the metadata store is reverted, and starts twice.
    """

    async def scenario(world: NodeWorld) -> None:
        name, other = await revert_running_node(world, is_leader=is_leader)
        await asyncio.sleep(down_s)
        world.start(name)
        assert LOST in await error_of(world, name)
        world.kill(name)
        world.start(name, log_server=LogServerOptions(repair_after_data_loss=True))
        await world.ready(name)
        entry = world.nodes[other].cache.nodes.value.by_name(name)
        assert entry.storage_state is StorageState.DATA_LOSS and not votes(world, name)
        assert await world.run(name, world.nodes[name].metadata_server.restore_vote()) is None
        await until(lambda: votes(world, name))

    run(scenario)


def test_a_reverted_node_that_hears_its_leader_late_stops() -> None:
    """Goal: the finding is not missed. How: the node starts with its port closed."""

    async def scenario(world: NodeWorld) -> None:
        name, _ = await revert_running_node(world, is_leader=False)
        for client in ALL:
            world.network.block(client, name, FirewallRule.REJECT)
        world.start(name)
        await world.ready(name)
        world.network.heal()
        assert "is an older copy" in await error_of(world, name)
        world.kill(name)
        world.start(name)
        assert LOST in await error_of(world, name)

    run(scenario)


@pytest.mark.slow
def test_a_revert_of_a_quiet_host_reaches_its_members() -> None:
    """Goal: no change of metadata is needed, and members without a vote learn of it, too. How: the
    snapshot is a minute old.
    """

    async def scenario(world: NodeWorld) -> None:
        await start(world, *ALL)
        await asyncio.sleep(30)
        volume, of_member = world.volume("node-3"), f"member-2/{FILE}"
        volume.files[of_member] = b"4\n"
        copy = volume.copy()
        await asyncio.sleep(61)
        world.kill("node-3")
        volume.restore(copy)
        world.start("node-3")
        assert LOST in await error_of(world, "node-3")
        assert volume.files[of_member] == b"5\n"

    run(scenario)
