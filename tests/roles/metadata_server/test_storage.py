"""The database of a metadata server: what a restart gets back."""

from __future__ import annotations

import asyncio
import random

import msgspec
import pytest

from restate_node.protocol.raft.ready import Ready, RestoredState
from restate_node.roles.metadata_server.storage import (
    DIRECTORY,
    LOG,
    CorruptMetadata,
    RaftStorage,
    StorageIdentity,
)
from restate_node.runtime.ports import StoreBusy, StoreOptions
from restate_node.runtime.simulated.disk import SimDisk
from restate_node.runtime.simulated.loop import SimLoop, simulate
from restate_node.runtime.simulated.volume import DiskFaults, SimVolume
from restate_node.types.cluster.metadata_kv import ClusterIdentity
from restate_node.types.ids import PlainNodeId, Version
from restate_node.types.raft import (
    Entry,
    EntryKind,
    HardState,
    Index,
    Snapshot,
    SnapshotMeta,
    Term,
    Voters,
)
from tests.worlds import simulated

MEMBERS = Voters(Version(1), {PlainNodeId(1): 7})


def entry(index: int, term: int = 1) -> Entry:
    return Entry(Index(index), Term(term), EntryKind.NORMAL, b"%d/%d" % (index, term))


def ready(
    *entries: Entry, hard_state: HardState | None = None, snapshot: Snapshot | None = None
) -> Ready:
    return Ready(hard_state, snapshot, entries, True, (), (), (), None)


def image(index: int) -> Snapshot:
    return Snapshot(SnapshotMeta(Index(index), Term(1), MEMBERS), b"image %d" % index)


@simulated()
async def test_what_is_written_is_loaded(loop: SimLoop) -> None:
    """Goal: each kind of write, after a restart. How: blank, mark, entries, replaced entries,
    compaction, installed snapshot; reload after each.
    """
    volume = SimVolume("n1", random.Random(1))

    def reopen() -> RaftStorage:
        loop.kill(lives["n1"])
        lives["n1"] = loop.boot("n1")
        return RaftStorage.open(SimDisk(volume, lives["n1"]))

    lives = {"n1": loop.boot("n1")}
    storage = reopen()
    assert storage.load().raft == RestoredState() and storage.load().mark is None
    mark = StorageIdentity(7, PlainNodeId(1), ClusterIdentity("test", (1 << 63) + 5))
    await storage.write_mark(mark)
    state = HardState(Term(2), PlainNodeId(1), Index(2))
    await storage.persist(ready(*(entry(n) for n in range(1, 6)), hard_state=state))
    await storage.persist(ready(entry(4, 2)))
    storage = reopen()
    stored = storage.load()
    assert stored.mark == mark and stored.raft.hard_state == state
    assert stored.raft.entries == (entry(1), entry(2), entry(3), entry(4, 2))
    await storage.compact(image(3), Index(2))
    storage = reopen()
    assert storage.load().raft.entries == (entry(3), entry(4, 2))
    assert storage.load().raft.snapshot == image(3) and storage.snapshot_bytes > 0
    await storage.persist(ready(entry(10), snapshot=image(9)))
    stored = reopen().load()
    assert stored.raft.snapshot == image(9) and stored.raft.entries == (entry(10),)
    assert stored.raft != RestoredState()


@pytest.mark.parametrize("seed", range(8))
@simulated()
async def test_founding_is_all_or_nothing(loop: SimLoop, seed: int) -> None:
    """Goal: no half cluster after a crash. How: die right after the write, before its sync; a
    restart sees a blank storage or the whole foundation.
    """
    volume = SimVolume("n1", loop.streams.stream("disk"))
    life = loop.boot("n1")
    storage = RaftStorage.open(SimDisk(volume, life))
    mark = StorageIdentity(7, PlainNodeId(1), ClusterIdentity("test", 5))
    hard_state = HardState(Term(1), PlainNodeId(1), Index(1))
    work = storage.found(mark, image(0), hard_state, entry(1))
    loop.spawn(life, work).add_done_callback(lambda _: None)
    await _turns(3)
    loop.kill(life)
    stored = RaftStorage.open(SimDisk(volume, loop.boot("n1"))).load()
    whole = (mark, hard_state, (entry(1),))
    found = (stored.mark, stored.raft.hard_state, stored.raft.entries)
    assert found == whole or (stored.raft == RestoredState() and stored.mark is None)


@simulated()
async def test_a_busy_store_is_waited_for(loop: SimLoop) -> None:
    """Goal: a pause of the store is no failure. How: it is busy half of the time."""
    volume = SimVolume("n1", random.Random(1))
    storage = RaftStorage.open(SimDisk(volume, loop.boot("n1")))
    volume.faults = DiskFaults(busy_probability=0.5)
    for index in range(1, 20):
        await storage.persist(ready(entry(index)))
    assert len(storage.load().raft.entries) == 19


def test_a_full_disk_is_waited_for() -> None:
    """Goal: a write returns when it is durable, not before. How: fill the disk during a write,
    make space later, and lose the power right after it has returned.
    """

    async def main(loop: SimLoop) -> None:
        volume = SimVolume("n1", loop.streams.stream("disk"))
        life = loop.boot("n1")
        storage = RaftStorage.open(SimDisk(volume, life))
        await storage.persist(ready(entry(1), entry(2)))
        volume.capacity_bytes = volume.used_bytes
        writing = asyncio.create_task(storage.persist(ready(entry(2, 2), entry(3, 2))))
        await asyncio.sleep(10)
        assert storage.awaits_space and not writing.done()
        volume.capacity_bytes = None
        await writing
        assert not storage.awaits_space
        loop.kill(life)
        stored = RaftStorage.open(SimDisk(volume, loop.boot("n1"))).load()
        assert stored.raft.entries == (entry(1), entry(2, 2), entry(3, 2))

    for seed in range(4):
        simulate(seed, main)


@simulated()
async def test_damage_is_reported_with_the_way_out(loop: SimLoop) -> None:
    """Goal: never vote from garbage. How: a value that is no entry."""
    volume = SimVolume("n1", random.Random(1))
    disk = SimDisk(volume, loop.boot("n1"))
    store = disk.open_store(DIRECTORY, StoreOptions(("state", LOG)))
    batch = store.batch()
    batch.put(LOG, (1).to_bytes(8, "big"), b"garbage")
    store.write(batch)
    with pytest.raises(CorruptMetadata, match=r"move the directory .* away"):
        RaftStorage(store).load()


@simulated()
async def test_a_later_format_names_the_way_out(loop: SimLoop) -> None:
    """Goal: after a downgrade, the error names the way out. How: a mark of a later release."""
    volume = SimVolume("n1", random.Random(1))
    store = SimDisk(volume, loop.boot("n1")).open_store(DIRECTORY, StoreOptions(("state", LOG)))
    batch = store.batch()
    batch.put("state", b"mark", msgspec.msgpack.encode(["metadata-storage-2", 1]))
    store.write(batch)
    with pytest.raises(CorruptMetadata, match="start the release that wrote it"):
        RaftStorage(store).load()


async def _turns(count: int) -> None:
    for _ in range(count):
        await asyncio.sleep(0)


@simulated()
async def test_a_store_that_stays_busy_fails_the_write(loop: SimLoop) -> None:
    """Goal: no write returns without being stored. How: the store is always busy."""
    volume = SimVolume("n1", random.Random(1))
    storage = RaftStorage.open(SimDisk(volume, loop.boot("n1")))
    volume.faults = DiskFaults(busy_probability=1)
    with pytest.raises(StoreBusy):
        await storage.persist(ready(entry(1)))


@simulated()
async def test_a_store_that_lost_synced_writes_is_refused(loop: SimLoop) -> None:
    """Goal: a replica that forgot a vote gives no second one. How: close, and damage the log."""
    volume = SimVolume("n1", random.Random(1))
    disk = SimDisk(volume, loop.boot("n1"))
    storage = RaftStorage.open(disk)
    await storage.persist(ready(hard_state=HardState(Term(2), PlainNodeId(1))))
    await storage.close()
    volume.damage_log(DIRECTORY)
    with pytest.raises(CorruptMetadata, match="must not vote"):
        RaftStorage.open(disk).load()
