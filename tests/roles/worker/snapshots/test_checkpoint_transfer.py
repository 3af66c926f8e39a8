"""A store travels from one replica to another: whole or not at all, and no copy stays behind."""

from __future__ import annotations

import asyncio

import pytest

from restate_node.roles.worker.snapshots.checkpoint_client import CheckpointClient
from restate_node.roles.worker.snapshots.checkpoint_server import OFFERS_MAX, ServedCheckpoint
from restate_node.roles.worker.snapshots.exports import EXPORTS, IDLE_S_MAX, DiskDirectory
from restate_node.runtime.ports import StoreError
from restate_node.runtime.simulated.disk import SimDisk
from restate_node.runtime.simulated.patching import Original, around, patched
from restate_node.runtime.simulated.volume import SimVolume
from restate_node.types.messages.checkpoints import (
    CheckpointPiece,
    CloseCheckpoint,
    OpenCheckpoint,
    ReadCheckpoint,
)
from restate_node.types.messages.fabric import RpcFailure
from restate_node.types.messages.processors import StoreTransfer
from tests.roles.worker.peer_fabric import PeerFabric
from tests.roles.worker.replica.test_bootstrap import paths
from tests.roles.worker.snapshots.test_worker_snapshots import leader_with_records
from tests.roles.worker.worker_world import P0, Worker, World, run
from tests.waiting import until


async def fetch(source: Worker) -> StoreTransfer | None:
    """Get the worker's store onto a new disk."""
    loop = source.world.loop
    disk = SimDisk(SimVolume("receiver", loop.streams.stream("receiver")), loop.boot("receiver"))
    client = CheckpointClient(P0, PeerFabric(source.world), disk, lambda: [source.id])
    return await client.fetch(source.id, DiskDirectory(disk, "download"))


@pytest.mark.parametrize("damage", [None, "changed", "cut", "longer"])
def test_only_an_intact_store_is_received(damage: str | None) -> None:
    """Goal: and the sender deletes its copy at once. How: damage each piece on its way."""

    async def damaged(read_piece: Original, *arguments: object) -> CheckpointPiece:
        piece = await read_piece(*arguments)
        data = {"changed": piece.data[::-1], "cut": piece.data[1:], "longer": piece.data * 2}
        return CheckpointPiece(data.get(damage, piece.data), piece.sha256)

    async def main(world: World) -> None:
        one = await leader_with_records(world, 1)
        with patched([around(ServedCheckpoint, "read_piece", damaged)]):
            assert (await fetch(one) is None) is (damage is not None)
        await until(lambda: not paths(one, EXPORTS), within_s=IDLE_S_MAX / 2)

    run(main)


def test_a_failure_of_the_own_disk_is_not_blamed_on_the_source() -> None:
    """Goal: the caller gets the error, and so asks no further source. How: each write fails."""

    async def failing(*_: object) -> None:
        raise StoreError("cannot be written")

    async def main(world: World) -> None:
        one = await leader_with_records(world, 1)
        with patched([around(SimDisk, "write_pieces", failing)]), pytest.raises(StoreError):
            await fetch(one)

    run(main)


def test_a_checkpoint_stays_as_long_as_it_is_read() -> None:
    """Goal: a transfer may take longer than `IDLE_S_MAX`, and an abandoned one is deleted. How:
    two requests with long pauses, and then none.
    """

    async def main(world: World) -> None:
        one = await leader_with_records(world, 1)
        opened = await one.ask(OpenCheckpoint(P0))
        for number in range(2):
            await asyncio.sleep(0.9 * IDLE_S_MAX)
            await one.ask(ReadCheckpoint(opened.checkpoint, number))
        assert paths(one, EXPORTS)
        await asyncio.sleep(2 * IDLE_S_MAX)
        assert not paths(one, EXPORTS)

    run(main)


def test_a_node_keeps_few_checkpoints() -> None:
    """Goal: a further one is refused until one is closed. How: open them, and read none."""

    async def main(world: World) -> None:
        one = await leader_with_records(world, 1)
        opened = [await one.ask(OpenCheckpoint(P0)) for _ in range(OFFERS_MAX)]
        with pytest.raises(RpcFailure, match="too many replicas"):
            await one.ask(OpenCheckpoint(P0))
        await one.ask(CloseCheckpoint(opened[0].checkpoint))
        await until(lambda: not paths(one, f"{EXPORTS}/0/for-peer-{opened[0].checkpoint}"))
        assert await fetch(one) is not None

    run(main)
