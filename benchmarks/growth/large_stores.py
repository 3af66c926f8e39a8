"""Fills the stores of a stopped node with gigabytes of state, journals and timers.

Payloads are random, and both shorter and longer than the rows of blob files. The rows are written
directly, but flushed in pieces of a busy node's size, so that the stores have as many files.
"""

from __future__ import annotations

import time
from collections import defaultdict
from collections.abc import AsyncIterator, Iterator
from pathlib import Path
from random import Random
from typing import Final

from benchmarks.calls.grown_stores import DAY_MS, HANDLER, write_indexed
from benchmarks.calls.local_nodes import PARTITIONS
from benchmarks.calls.workloads import OBJECT
from restate_node.protocol.partition.invocations.stages import Stage
from restate_node.protocol.partition.rows.invocation_table import InvocationRecord, write_invocation
from restate_node.protocol.partition.rows.journal_table import write_entry
from restate_node.protocol.partition.rows.tables import Mutation, StateOwner, successor, write_state
from restate_node.protocol.partition.rows.timer_table import (
    TIMER,
    Timer,
    TimerKind,
    read_timer,
    without_timer,
    write_timer,
)
from restate_node.roles.worker.replica.partition_store import (
    STORE_OPTIONS,
    PartitionStore,
    store_path,
)
from restate_node.runtime.ports import KeyValueStore
from restate_node.runtime.real.disk import RealDisk
from restate_node.types.execution.invocations import Retention, Success, raw_id
from restate_node.types.execution.targets import Target, TargetKind
from restate_node.types.ids import PartitionId
from restate_node.types.partition_keys import partition_key_of_key
from restate_node.types.partitions import PartitionTable
from restate_node.wire import journal_codec

RETAINED_SERVICE: Final = "Retained"
STATE_BYTES: Final = {"name": 200, "address": 300, "settings": 500, "document": 4000}
INPUT_BYTES: Final = 3000
RESULT_BYTES: Final = 2000
OBJECTS_PER_CALL: Final = 3
OBJECTS_PER_GB: Final = 150_000
"""With their share of the calls."""
OBJECTS_PER_FLUSH: Final = 300


async def fill(home: Path, objects: int) -> None:
    """Write objects with the keys 0, 1, 2 …, and the completed calls of a day."""
    table, keys = PartitionTable.equal_ranges(PARTITIONS), defaultdict[int, list[int]](list)
    for key in range(objects):
        partition = table.partition_of(partition_key_of_key(str(key)))
        assert partition is not None, "the table covers all keys"
        keys[partition.id].append(key)
    rng = Random()
    async for store, opened in _stores(home):
        own = keys[opened.partition]
        for first in range(0, len(own), OBJECTS_PER_FLUSH):
            some = own[first : first + OBJECTS_PER_FLUSH]
            rows = [row for key in some for row in _rows(key, key / objects, rng)]
            await write_indexed(store, opened, rows)
            await store.flush()


async def make_timers_due(home: Path) -> None:
    """Move all timers into the past, as if the node had been down for two days."""
    async for store, opened in _stores(home):
        rows: list[Mutation] = []
        for timer in _timers(opened):
            due = Timer(timer.at_ms - 2 * DAY_MS, timer.kind, timer.invocation)
            rows += without_timer(timer.key), write_timer(due)
        await write_indexed(store, opened, rows)


def _timers(opened: PartitionStore) -> Iterator[Timer]:
    start = TIMER
    while rows := opened.scan(start, successor(TIMER), rows_max=1000):
        yield from filter(None, (read_timer(opened, key.removeprefix(TIMER)) for key, _ in rows))
        start = rows[-1][0] + b"\x00"


async def _stores(home: Path) -> AsyncIterator[tuple[KeyValueStore, PartitionStore]]:
    disk = RealDisk(home)
    for partition in map(PartitionId, range(PARTITIONS)):
        store = disk.open_store(store_path(partition), STORE_OPTIONS)
        try:
            yield store, PartitionStore(partition, store)
        finally:
            await store.close()


def _rows(key: int, time_of_day: float, rng: Random) -> Iterator[Mutation]:
    partition_key = partition_key_of_key(str(key))
    owner = StateOwner(partition_key, OBJECT, str(key))
    for name, size_bytes in STATE_BYTES.items():
        yield write_state(owner, name, rng.randbytes(size_bytes))
    if key % OBJECTS_PER_CALL:
        return
    invocation = raw_id(partition_key, rng.getrandbits(128))
    at_ms = int(time.time() * 1000 + (time_of_day - 2) * DAY_MS)
    target = Target(TargetKind.SERVICE, RETAINED_SERVICE, HANDLER)
    record = InvocationRecord(Stage.COMPLETED, target, at_ms, at_ms, 1, Retention(DAY_MS, DAY_MS))
    outcome = Success(rng.randbytes(RESULT_BYTES))
    yield write_invocation(
        invocation, record.with_(completed_at_ms=at_ms, outcome=outcome, entries=1, commands=1)
    )
    yield write_entry(invocation, 0, journal_codec.input(rng.randbytes(INPUT_BYTES), ()), at_ms)
    yield write_timer(Timer(at_ms + 3 * DAY_MS, TimerKind.FORGET, invocation))  # not due yet
