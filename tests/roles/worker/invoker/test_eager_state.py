"""The copy of an object's state that an attempt gets, while the partition changes that state."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import closing
from functools import partial
from random import Random
from types import SimpleNamespace

import pytest

from restate_node.protocol.partition.rows import tables
from restate_node.protocol.partition.rows.tables import StateOwner
from restate_node.roles.worker.invoker import eager_state
from restate_node.roles.worker.invoker.eager_state import EagerState
from restate_node.roles.worker.loop_budget import PARTITIONS_TURN_S_MAX, LoopBudget
from restate_node.roles.worker.replica.buffered_rows import BufferedRows
from restate_node.roles.worker.replica.partition_store import PartitionStore
from restate_node.runtime.memory_budget import SMALL_BYTES, MemoryBudget
from restate_node.runtime.simulated.disk import SimDisk
from restate_node.runtime.simulated.loop import SimLoop, simulate
from restate_node.runtime.simulated.store import SimStore
from restate_node.runtime.simulated.volume import SimVolume
from restate_node.types.ids import PartitionId
from restate_node.types.options.invoker import InvokerOptions
from restate_node.wire import service_control
from restate_node.wire.pb import service_protocol_pb2 as pb

OWNER, NEIGHBOUR = StateOwner(1, "Cart", "a"), StateOwner(1, "Cart", "b")
NAMES = [f"{number:02}" for number in range(40)]


class Partition:
    """A store, and the copies of `OWNER`'s state."""

    def __init__(self, store: PartitionStore) -> None:
        self.store = store
        self.budget = MemoryBudget(0)
        self.now_s = 0.0
        self._read = partial(LoopBudget().run, now_s=lambda: self.now_s)

    def write(self, entries: dict[str, bytes | None], owner=OWNER, *, clears=False) -> None:
        transaction = self.store.begin()
        if clears:
            prefix = tables.owner_prefix(tables.STATE, owner)
            transaction.clear(prefix, tables.successor(prefix))
        transaction.put(tables.write_state(owner, name, value) for name, value in entries.items())
        transaction.put([tables.write_applied(self.store.partition, self.store.applied + 1)])
        self.store.commit(transaction)

    def stored(self) -> dict[str, bytes]:
        return {entry.name: entry.value for entry in tables.state_of(self.store, OWNER)}

    def context(self, limit_bytes=1 << 30) -> SimpleNamespace:
        options = InvokerOptions(eager_state_size_limit_bytes=limit_bytes)
        services = SimpleNamespace(frames=service_control, options=options)
        return SimpleNamespace(store=self.store, services=services, read=self._read)

    def copy(self, names=None, limit_bytes=1 << 30, owner=OWNER) -> closing[EagerState]:
        return closing(EagerState(self.context(limit_bytes), owner, names))


def entries_of(state: EagerState) -> dict[str, bytes]:
    entries = pb.StartMessage.FromString(state.encoded()).state_map
    found = {entry.key.decode(): entry.value for entry in entries}
    assert len(found) == len(entries), "each entry is sent once"
    return found


def run(main: Callable[[Partition], Awaitable[None]], cache_bytes: int = 0) -> None:
    async def boot(loop: SimLoop) -> None:
        disk = SimDisk(SimVolume("node", loop.streams.stream("disk")), loop.boot("node"))
        partition = Partition(await PartitionStore.open(disk, PartitionId(0), None, cache_bytes))
        await main(partition)
        assert not partition.store.commit_listeners

    simulate(1, boot)


@pytest.fixture(autouse=True)
def small_pages(monkeypatch) -> None:
    monkeypatch.setattr(eager_state, "PAGE_ROWS_MAX", 3)


@pytest.mark.parametrize("seed", range(10))
@pytest.mark.parametrize("names", [None, tuple(NAMES[::2])], ids=["all", "named"])
@pytest.mark.parametrize("limit_bytes", [1 << 30, 60], ids=["whole", "limited"])
@pytest.mark.parametrize("cache_bytes", [0, 1 << 20], ids=["pages", "cached"])
def test_the_copy_equals_the_stored_state(seed, names, limit_bytes, cache_bytes) -> None:
    """Goal: no entry is stale, and only a partial copy lacks entries. How: random commits
    between the pages and after the last one.
    """
    rng = Random(seed)

    def change(partition: Partition) -> None:
        changes = {name: rng.choice([None, rng.randbytes(2)]) for name in rng.sample(NAMES, 8)}
        partition.write(changes, rng.choice([OWNER, NEIGHBOUR]), clears=rng.random() < 0.05)

    async def main(partition: Partition) -> None:
        partition.write(dict.fromkeys(NAMES, b"v"))
        with partition.copy(names, limit_bytes) as state, partition.budget.share() as memory:
            reading = asyncio.create_task(state.read(memory))
            while not reading.done():
                change(partition)
                await asyncio.sleep(0)
            await reading
            change(partition)
            found, stored = entries_of(state), partition.stored()
            wanted = {name: stored[name] for name in stored if names is None or name in names}
            assert found.items() <= wanted.items()
            assert sum(len(name) + len(value) for name, value in found.items()) <= limit_bytes
            assert found == wanted or (state.is_partial and limit_bytes < 1 << 30)

    run(main, cache_bytes)


@pytest.mark.parametrize(
    ("limit_bytes", "count", "is_partial"), [(0, 0, True), (29, 9, True), (30, 10, False)]
)
def test_the_limit_counts_names_and_values(limit_bytes, count, is_partial) -> None:
    """Goal: the copy has the first entries that fit. How: ten entries of three bytes."""

    async def main(partition: Partition) -> None:
        partition.write(dict.fromkeys(NAMES[:10], b"v"))
        with partition.copy(None, limit_bytes) as state, partition.budget.share() as memory:
            await state.read(memory)
            assert (list(entries_of(state)), state.is_partial) == (NAMES[:count], is_partial)

    run(main)


def test_a_page_waits_for_memory() -> None:
    """Goal: the copy holds no page while it waits, and then has the newest value. How: another
    share has the whole budget.
    """

    async def main(partition: Partition) -> None:
        partition.write({"large": b"1" * 2 * SMALL_BYTES})
        with partition.copy() as state, partition.budget.share() as memory:
            with partition.budget.share() as other:
                await other.hold(2 * SMALL_BYTES)
                reading = asyncio.create_task(state.read(memory))
                await asyncio.sleep(1)
                assert memory.is_waiting and not entries_of(state)
                partition.write({"large": b"2" * 2 * SMALL_BYTES})
            await reading
            assert entries_of(state) == partition.stored()
            assert 2 * SMALL_BYTES < memory.payload_bytes < 3 * SMALL_BYTES

    run(main)


@pytest.mark.parametrize("asks_size", [False, True])
@pytest.mark.parametrize("value", [b"small", bytes(10_000)], ids=len)
def test_many_cold_objects_do_not_block_the_loop(monkeypatch, value, asks_size) -> None:
    """Goal: a turn does not grow with the calls that begin in it. How: each scan takes 1 ms."""

    async def main(partition: Partition) -> None:
        def scan(*arguments, plain=BufferedRows.scan, **named):
            partition.now_s += 0.001
            return plain(*arguments, **named)

        async def begin(owner: StateOwner) -> None:
            assert not (asks_size and await eager_state.is_large(partition.context(), owner))
            with partition.copy(owner=owner) as state:
                await state.read(MemoryBudget(1 << 20).share())
                assert entries_of(state) == {"a": value}

        owners = [StateOwner(1, "Cart", str(number)) for number in range(100)]
        for owner in owners:
            partition.write({"a": value}, owner)
        monkeypatch.setattr(BufferedRows, "scan", scan)
        calls = asyncio.gather(*map(begin, owners))
        while not calls.done():
            began_s = partition.now_s
            await asyncio.sleep(0)
            assert partition.now_s - began_s < 3 * PARTITIONS_TURN_S_MAX  # It may span a renewal.
        await calls

    run(main, cache_bytes=1 << 20)


def test_cold_state_is_read_ahead(monkeypatch: pytest.MonkeyPatch) -> None:
    """Goal: a thread gets the names that the attempt needs, or else those of the service's other
    objects; and a commit during that wait reaches the copy. How: a store that notes its hints.
    """
    hints: list[list[bytes]] = []
    prefix = tables.owner_prefix(tables.STATE, OWNER)

    async def main(partition: Partition) -> None:
        async def prefetch(_: object, __: str, keys: list[bytes]) -> bool:
            hints.append([key.removeprefix(prefix) for key in keys])
            partition.write({"total": b"%d" % len(hints)})
            return True

        monkeypatch.setattr(SimStore, "prefetch", prefetch)
        partition.write({"items": b"x", "total": b"y"}, NEIGHBOUR)
        partition.write({"items": b"a", "coupon": b"c"})
        for owner, names in ((NEIGHBOUR, None), (OWNER, None), (OWNER, ("coupon", "total"))):
            with partition.copy(names, owner=owner) as state, partition.budget.share() as memory:
                await state.read(memory)
                assert owner is NEIGHBOUR or entries_of(state)["total"] == b"%d" % len(hints)
        assert hints == [[b"items", b"total"], [b"coupon", b"total"]]

    run(main)
