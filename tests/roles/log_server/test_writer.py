"""The writer of a log store: one write and one fsync for all, nothing after the end."""

from __future__ import annotations

import asyncio

import pytest

from restate_node.roles.log_server.log_store import METADATA, LogStore, Put
from restate_node.roles.log_server.writer import GATHERED_BYTES_MAX, Writer
from restate_node.runtime.ports import StoreError
from restate_node.runtime.simulated.disk import SimDisk
from restate_node.runtime.simulated.loop import SimLoop
from restate_node.runtime.simulated.volume import SimVolume
from tests.worlds import simulated

ROW = Put(METADATA, b"key", b"value")
LARGE_ROW = Put(METADATA, b"large", bytes(GATHERED_BYTES_MAX + 1))


@simulated()
async def test_stopped_writer_touches_a_closed_store_no_more(loop: SimLoop) -> None:
    """Goal: a store that closes is not written to. How: stage, stop and close in one turn.

    What was staged, before and after, is denied, and the write that was due does nothing.
    """
    disk = SimDisk(SimVolume("host", loop.streams.stream("disk")), loop.boot("host"))
    store = LogStore.open(disk)
    failures: list[StoreError] = []
    writer = Writer(store.store, failures.append)
    answers: list[bool] = []
    writer.stage([LARGE_ROW], answers.append)
    writer.stop()
    await store.store.close()
    writer.stage([ROW], answers.append)
    await asyncio.sleep(1)
    assert answers == [False, False]
    assert failures == []


@simulated()
async def test_only_many_bytes_are_written_before_their_round(loop: SimLoop) -> None:
    """Goal: small rows share a write, and large ones do not pile up. How: no round begins."""
    disk = SimDisk(SimVolume("host", loop.streams.stream("disk")), loop.boot("host"))
    store = LogStore.open(disk).store
    answers: list[object] = []
    writer = Writer(store, answers.append)
    for row, visible in ((ROW, None), (LARGE_ROW, ROW.value)):
        writer.stage([row], answers.append)
        await asyncio.sleep(1)
        assert store.get(METADATA, ROW.key) == visible
    assert answers == []


@simulated()
async def test_each_sync_is_measured(loop: SimLoop) -> None:
    """Goal: the metrics of group commit. How: three callers share one sync."""
    disk = SimDisk(SimVolume("host", loop.streams.stream("disk")), loop.boot("host"))
    answers: list[object] = []
    writer = Writer(LogStore.open(disk).store, answers.append)
    for _ in range(3):
        writer.stage([ROW], answers.append)
    running = asyncio.create_task(writer.run())
    await asyncio.sleep(1)
    running.cancel()
    assert writer.group_writes.read()[:2] == (1, 3)
    assert writer.group_bytes.read()[:2] == (1, 3 * ROW.size_bytes)
    assert 0 < writer.sync_seconds.read().total < 1


@simulated()
async def test_rows_whose_sync_meets_a_full_disk_are_written_again(loop: SimLoop) -> None:
    """Goal: they are confirmed later, and keep their order. How: the disk fills during the sync."""
    volume = SimVolume("host", loop.streams.stream("disk"))
    store = LogStore.open(SimDisk(volume, loop.boot("host"))).store
    answers: list[object] = []
    writer = Writer(store, answers.append)
    running = asyncio.create_task(writer.run())
    volume.stall(2)
    writer.stage([ROW], answers.append)
    await asyncio.sleep(1)
    volume.capacity_bytes = 0
    writer.stage([LARGE_ROW, Put(METADATA, ROW.key, b"newer")], answers.append)
    await asyncio.sleep(5)
    assert answers == []
    volume.capacity_bytes = None
    await asyncio.sleep(5)
    assert answers == [True, True] and store.get(METADATA, ROW.key) == b"newer"
    running.cancel()


@simulated()
async def test_a_writer_that_fails_during_a_pause_opens_no_store(loop: SimLoop) -> None:
    """Goal: files that are half replaced stay as they are. How: close the store, and fail."""
    disk = SimDisk(SimVolume("host", loop.streams.stream("disk")), loop.boot("host"))
    store = LogStore.open(disk).store
    writer = Writer(store, lambda _: None)
    running = asyncio.create_task(writer.run())
    async with writer.paused():
        await asyncio.sleep(1)
        await store.close()
        writer.fail(StoreError("rename"))
    await asyncio.sleep(5)
    with pytest.raises(StoreError, match="closed"):
        store.get(METADATA, ROW.key)
    running.cancel()
