"""A node deletes the store of a partition that has moved, once the new replica can replace it."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace

from restate_node.roles.worker.replica import store_cleanup
from restate_node.roles.worker.replica.bootstrap import DAMAGED
from restate_node.roles.worker.replica.partition_store import store_path
from restate_node.roles.worker.replica.store_cleanup import INTERVAL_S
from restate_node.runtime.ports import StoreCorrupted
from restate_node.types.ids import PartitionId
from tests.roles.worker.worker_world import P0, Worker, World, run
from tests.waiting import until

STORE = store_path(P0)


async def moved_away(world: World) -> tuple[Worker, Worker]:
    """The first worker has the only store. The second one should get it, but does not know yet."""
    one, two = await world.add_workers(2)
    await world.elect(one, to=[one])
    await one.patch("k", value="1")
    await world.caught_up(one)
    world.place(2)
    await world.order(None, to=[one])
    await until(lambda: not one.manager.statuses())
    return one, two


def test_a_store_goes_when_the_new_replica_has_flushed_its_rows() -> None:
    """Goal: not before, and then with all its files. How: the new replica starts late."""

    async def main(world: World) -> None:
        one, two = await moved_away(world)
        one.volume.files[f"{DAMAGED}/{P0}/000001.sst"] = b"x"
        await asyncio.sleep(3 * INTERVAL_S)
        await world.order(None, to=[two])
        await world.caught_up(two)
        await until(lambda: STORE not in one.volume.stores)
        assert two.manager.stores()[P0].durable == world.log.tail.value - 1
        await until(lambda: not one.volume.stores and not one.volume.files)

    run(main)


def test_an_unreadable_store_stays_without_the_one_that_it_replaced(monkeypatch) -> None:
    """Goal: only the directory that the warning names is left, once the new replica is healthy.
    How: the store cannot be opened, and the new replica starts late.
    """

    async def corrupted(*_: object) -> None:
        raise StoreCorrupted("block checksum mismatch")

    async def main(world: World) -> None:
        one, two = await moved_away(world)
        monkeypatch.setattr(store_cleanup, "PartitionStore", SimpleNamespace(open=corrupted))
        one.volume.files[f"{DAMAGED}/{P0}/000001.sst"] = b"x"
        await asyncio.sleep(3 * INTERVAL_S)
        assert one.volume.files
        await world.order(None, to=[two])
        await until(lambda: not one.volume.files)
        await asyncio.sleep(3 * INTERVAL_S)
        assert STORE in one.volume.stores

    run(main)


class Probes:
    """The disk's probes before an opening. The test answers each of them."""

    def __init__(self) -> None:
        self.is_hanging = False
        self.waiting: list[asyncio.Event] = []

    async def __call__(self, _: PartitionId) -> None:
        if self.is_hanging:
            self.waiting.append(answered := asyncio.Event())
            await answered.wait()


def test_a_store_is_not_touched_on_a_disk_that_hangs() -> None:
    """Goal: opening or renaming it does not block the whole node. How: hold back the probes."""

    async def main(world: World) -> None:
        probes = world.context_fields["before_opening"] = Probes()
        one, two = await moved_away(world)
        await world.elect(two, to=[two])
        probes.is_hanging = True
        await asyncio.sleep(8 * INTERVAL_S)
        assert STORE in one.volume.stores
        probes.is_hanging = False
        probes.waiting[0].set()
        await until(lambda: STORE not in one.volume.stores)

    run(main)


def test_the_cleanup_opens_no_store_that_a_processor_has_taken_over() -> None:
    """Goal: it creates no empty store while a processor replaces the old one. How: the partition
    returns after the cleanup has read that it has moved, and its store is set aside.
    """

    async def main(world: World) -> None:
        probes = world.context_fields["before_opening"] = Probes()
        opening = world.context_fields["opening"] = asyncio.Lock()
        one, _ = await moved_away(world)
        async with opening:
            await asyncio.sleep(INTERVAL_S)
            probes.is_hanging = True
            world.place(1)
            await world.order(None, to=[one])
            one.volume.lose(STORE)
        await asyncio.sleep(1)
        assert not one.volume.stores

    run(main)
