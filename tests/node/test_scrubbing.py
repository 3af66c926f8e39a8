"""Nodes find damage that no reader has met, and restore it while another copy exists."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import Any

import pytest
import structlog

from restate_node.roles.log_server import rewrite, row_repair
from restate_node.roles.log_server.corruption import CorruptionTracker
from restate_node.roles.log_server.log_store import (
    COMPLETE_COPY,
    DATA,
    DIRECTORY,
    METADATA,
    CorruptStore,
    _decode_run,
    position_of,
)
from restate_node.runtime.ports import StoreError
from restate_node.runtime.simulated.disk import SimDisk
from restate_node.types.log.records import iterate
from restate_node.types.messages.processors import GetNodeState, NodeState
from restate_node.types.options.log_server import LogServerOptions
from restate_node.types.options.worker import WorkerOptions
from tests.node.node_world import NodeWorld, run
from tests.node.test_healing import (
    has_all_keys,
    leftovers,
    quick_and_small,
    start,
    write_key,
    write_keys,
)
from tests.waiting import until

__all__ = ["quick_and_small"]

OFTEN = LogServerOptions(scrub_interval_ms=1000)
VICTIM = "node-2"


async def start_three(world: NodeWorld, *numbers: int, **options: Any) -> None:
    """Each node has each record, and no log is trimmed."""
    options = {"log_server": OFTEN, "worker": WorkerOptions(), **options}
    await start(world, *(numbers or (1, 2, 3)), copies=3, **options)


def keys(world: NodeWorld, name: str, family: str = DATA) -> list[bytes]:
    rows = world.volume(name).stores[DIRECTORY].families[family]
    return [rows.key_at(index) for index in range(len(rows))]


def records(world: NodeWorld, name: str) -> dict[tuple[int, int], bytes]:
    """All records by loglet and offset. Raises CorruptStore."""
    rows = world.volume(name).stores[DIRECTORY].families[DATA]
    return {
        (position_of(key)[0], offset): bytes(record)
        for key in keys(world, name)
        for offset, record in enumerate(
            iterate(_decode_run(key, rows.get(key))[1].body), position_of(key)[1]
        )
    }


def spoil(world: NodeWorld, name: str, how: str, chosen: slice) -> None:
    image = world.volume(name).stores[DIRECTORY]
    for key in keys(world, name)[chosen]:
        if how == "block":
            image.bad_blocks.add((DATA, key))
        else:
            row = image.families[DATA].get(key)
            image.families[DATA].put(key, row[:-1] + bytes([row[-1] ^ 1]))


def corruption(world: NodeWorld, name: str) -> CorruptionTracker:
    return world.nodes[name].parts.log_server.server.corruption


def is_readable(world: NodeWorld, name: str) -> bool:
    with suppress(CorruptStore):
        records(world, name)
        return not world.volume(name).stores[DIRECTORY].bad_blocks
    return False


async def healed(world: NodeWorld, name: str) -> None:
    found = corruption(world, name)
    await until(lambda: found.found > 0)
    await until(lambda: not found and is_readable(world, name))
    await until(lambda: rewrite.DAMAGED not in world.volume(name).stores)


async def reported(world: NodeWorld, name: str) -> str | None:
    node = world.nodes[name]
    call = node.fabric.call(node.cache.me, GetNodeState(), NodeState, timeout_s=1)
    return (await world.run(name, call)).log_damage


@pytest.mark.slow_after(2)
@pytest.mark.medium
@pytest.mark.parametrize("is_running", [True, False])
@pytest.mark.parametrize("chosen", [slice(3, 9), slice(-2, None), slice(None)], ids=str)
@pytest.mark.parametrize("how", ["row", "block"])
def test_damaged_records_are_restored(
    how: str, chosen: slice, is_running: bool, monkeypatch
) -> None:
    """Goal: the copy is whole again, and the log goes on. How: damage rows in the middle, at the
    end, or all, while the node runs or is down. Each step of the repair restores one run.
    """
    monkeypatch.setattr(row_repair, "READ_BYTES_MAX", 1)

    async def scenario(world: NodeWorld) -> None:
        await start_three(world)
        await write_keys(world)
        before = records(world, VICTIM)
        if not is_running:
            world.kill(VICTIM)
        spoil(world, VICTIM, how, chosen)
        if not is_running:
            await start_three(world, 2)
        await healed(world, VICTIM)
        assert records(world, VICTIM).items() >= before.items()
        await write_keys(world)
        assert await reported(world, VICTIM) is None
        world.kill(VICTIM)
        await start_three(world, 2)  # with its marker and its generation

    with structlog.testing.capture_logs() as lines:
        run(scenario)
    line = next(line for line in lines if line["event"] == "log store damaged")
    assert "restores the records" in line["advice"]


@pytest.mark.medium
@pytest.mark.parametrize("how", ["row", "block"])
def test_damage_is_reported_until_a_copy_returns(how: str) -> None:
    """Goal: the node says what to do, keeps its files, and goes on by itself. How: both other
    nodes are down at first.
    """

    async def scenario(world: NodeWorld) -> None:
        await start_three(world)
        await write_keys(world)
        before = records(world, VICTIM)
        world.kill("node-1")
        world.kill("node-3")
        spoil(world, VICTIM, how, slice(5, 6))
        await until(lambda: "Start one" in (corruption(world, VICTIM).text or ""))
        assert "LSN 6 of log 0" in await reported(world, VICTIM)
        assert (rewrite.DAMAGED in world.volume(VICTIM).stores) is (how == "block")
        await start_three(world, 1, 3)
        await healed(world, VICTIM)
        assert records(world, VICTIM).items() >= before.items()

    run(scenario)


@pytest.mark.parametrize("how", ["row", "block"])
def test_damage_of_the_only_copy_ends_with_a_trim(how: str) -> None:
    """Goal: a single node goes on if no partition needs the record. How: it was applied."""

    async def scenario(world: NodeWorld) -> None:
        await start(world, 1, log_server=OFTEN, worker=WorkerOptions(trim_delay_interval_ms=8000))
        await write_keys(world)
        spoil(world, "node-1", how, slice(5, 6))
        await until(lambda: "trimmed" in (corruption(world, "node-1").text or ""))
        await write_key(world, "k1")
        await healed(world, "node-1")
        assert has_all_keys(world, "node-1")

    run(scenario)


def test_damaged_seals_leave_the_store_as_it_is() -> None:
    """Goal: a server never forgets a promise. How: the row of a loglet is in a bad block."""

    async def scenario(world: NodeWorld) -> None:
        await start_three(world)
        await write_keys(world)
        image = world.volume(VICTIM).stores[DIRECTORY]
        image.bad_blocks.add((METADATA, keys(world, VICTIM, METADATA)[0]))
        await until(lambda: "move the directory" in (corruption(world, VICTIM).text or ""))
        await write_keys(world)
        assert world.volume(VICTIM).stores[DIRECTORY] is image

    run(scenario)


@pytest.mark.slow_after(1)
@pytest.mark.medium
@pytest.mark.parametrize("renames", [0, 1, 2])
def test_a_rewrite_survives_a_crash_between_its_renames(renames: int, monkeypatch) -> None:
    """Goal: the next start finds a whole store. How: a rename fails, and the node is killed."""
    rename, done = SimDisk.rename, []

    def failing(disk: SimDisk, source: str, target: str) -> None:
        done.append(source)
        if len(done) == renames + 1:
            raise StoreError("the disk fails")
        rename(disk, source, target)

    async def scenario(world: NodeWorld) -> None:
        await start_three(world)
        await write_keys(world)
        before = records(world, VICTIM)
        monkeypatch.setattr(SimDisk, "rename", failing)
        spoil(world, VICTIM, "block", slice(3, 9))
        await until(lambda: len(done) > renames)
        assert not world.nodes[VICTIM].parts.log_server.server.is_ready
        world.kill(VICTIM)
        await start_three(world, 2)
        await healed(world, VICTIM)
        assert records(world, VICTIM).items() >= before.items()
        assert COMPLETE_COPY not in world.volume(VICTIM).stores

    run(scenario)


@pytest.mark.slow_after(1)
@pytest.mark.medium
@pytest.mark.parametrize("interval_ms", [2000, 0])
def test_the_scrubber_finds_damage_in_a_partition_store(interval_ms: int) -> None:
    """Goal: the store is rebuilt without a reader, unless the option is 0. How: a bad block."""
    worker = WorkerOptions(trim_delay_interval_ms=0, scrub_interval_ms=interval_ms)

    async def scenario(world: NodeWorld) -> None:
        await start(world, 1, 2, 3, copies=3, worker=worker)
        await write_keys(world)
        await asyncio.sleep(3)
        image = world.volume(VICTIM).stores["db/0"]
        rows = image.families["data"]
        state = next(key for key in map(rows.key_at, range(len(rows))) if key[:2] == b"st")
        image.bad_blocks.add(("data", state))
        await asyncio.sleep(6)
        assert (world.volume(VICTIM).stores["db/0"] is image) is (interval_ms == 0)
        assert not leftovers(world)

    run(scenario)
