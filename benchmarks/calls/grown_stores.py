"""Partition stores with a long history. Rows are written directly: a million calls would take a
quarter of an hour.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Iterator, Sequence
from itertools import starmap
from pathlib import Path
from random import Random
from statistics import median
from typing import Final, NamedTuple

from benchmarks.calls.sleeping_service import OBJECT
from restate_node.protocol.partition.invocations.stages import Stage
from restate_node.protocol.partition.rows import tables
from restate_node.protocol.partition.rows.invocation_table import (
    INVOCATION,
    InvocationRecord,
    write_invocation,
)
from restate_node.protocol.partition.rows.journal_table import write_entry
from restate_node.protocol.partition.rows.outbox_table import (
    OutboxMessage,
    messages_from,
    write_message,
)
from restate_node.protocol.partition.rows.queue_table import first_waiting, write_inbox
from restate_node.protocol.partition.rows.tables import (
    STATE,
    Mutation,
    StateOwner,
    TableReader,
    owner_prefix_in,
)
from restate_node.protocol.partition.rows.timer_table import (
    Timer,
    TimerKind,
    first_timers,
    write_timer,
)
from restate_node.roles.worker.replica.partition_store import (
    FAMILY,
    STORE_OPTIONS,
    PartitionStore,
    store_path,
)
from restate_node.runtime.ports import KeyValueStore, StoreBusy
from restate_node.runtime.real.disk import RealDisk
from restate_node.types.execution.invocations import Failure, Retention, Success, raw_id
from restate_node.types.execution.targets import Target, TargetKind
from restate_node.types.ids import PartitionId
from restate_node.types.partitions import Partition, PartitionTable
from restate_node.types.wal import Terminate
from restate_node.wire import journal_codec

DAY_MS: Final = 24 * 60 * 60 * 1000
SERVICES: Final = 10
HANDLER: Final = "handle"
FAILED_SHARE: Final = 0.05
ITEMS_PER_WRITE: Final = 1000
READS: Final = 1001
BUSY_PAUSE_S: Final = 0.01

_INPUT: Final = journal_codec.input(b'"argument"', ())
_OWNER: Final = StateOwner(1, OBJECT, "key")
_INVOCATION: Final = raw_id(1, 1)

History = Callable[[int, Random], Iterator[Mutation]]
"""The rows of one item with this partition key."""


def completed_invocation(
    partition_key: int, rng: Random, older_by_ms: int = 0
) -> Iterator[Mutation]:
    """A call of the last twelve hours, with its input and the timer of a day's retention."""
    invocation = raw_id(partition_key, rng.getrandbits(128))
    at_ms = int(time.time() * 1000) - older_by_ms - rng.randrange(DAY_MS // 2)
    target = Target(TargetKind.SERVICE, f"Service{rng.randrange(SERVICES)}", HANDLER)
    outcome = Failure(500, "failed") if rng.random() < FAILED_SHARE else Success(b'"result"')
    record = InvocationRecord(Stage.COMPLETED, target, at_ms, at_ms, 1, Retention(DAY_MS, DAY_MS))
    record = record.with_(completed_at_ms=at_ms, outcome=outcome, entries=1, commands=1)
    yield write_invocation(invocation, record)
    yield write_entry(invocation, 0, _INPUT, at_ms)
    yield write_timer(Timer(at_ms + DAY_MS, TimerKind.FORGET, invocation))


def state_row(partition_key: int, rng: Random) -> Iterator[Mutation]:
    """An object with one entry of 100 bytes."""
    owner = StateOwner(partition_key, OBJECT, str(partition_key))
    yield tables.write_state(owner, "value", rng.randbytes(100))


async def add_history(home: Path, partitions: int, history: History, items: int) -> None:
    """Spread so many items over the stores of a node that is stopped."""
    disk = RealDisk(home)
    for partition in PartitionTable.equal_ranges(partitions).partitions.values():
        store = disk.open_store(store_path(partition.id), STORE_OPTIONS)
        try:
            await _fill(store, partition, history, len(range(partition.id, items, partitions)))
        finally:
            await store.close()


async def _fill(store: KeyValueStore, partition: Partition, history: History, items: int) -> None:
    opened, rng, keys = PartitionStore(partition.id, store), Random(), partition.key_range
    for done in range(0, items, ITEMS_PER_WRITE):
        some = [
            rng.randint(keys.start, keys.end) for _ in range(min(ITEMS_PER_WRITE, items - done))
        ]
        await write_indexed(store, opened, [row for key in some for row in history(key, rng)])


async def write_indexed(
    store: KeyValueStore, opened: PartitionStore, rows: Sequence[Mutation]
) -> None:
    """Write rows, and index the invocations and objects among them. Those must be new."""
    invocations = [row for row in rows if row.key.startswith(INVOCATION)]
    change = opened.index.change(invocations, lambda _: None, opened.applied)
    objects = {owner_prefix_in(row.key): True for row in rows if row.key.startswith(STATE)}
    listed = starmap(Mutation, opened.objects.change(objects, opened.applied).items())
    await _write(store, [*rows, *change.mutations, *listed])
    opened.index.written(change)


class Queue(NamedTuple):
    """The row of an item with a number, and how the product reads the first item."""

    item: Callable[[int], Mutation]
    head: Callable[[TableReader], object]


QUEUES: Final = {
    "an inbox": Queue(
        lambda number: write_inbox(_OWNER, number, _INVOCATION),
        lambda store: first_waiting(store, _OWNER),
    ),
    "the timers": Queue(
        lambda number: write_timer(Timer(number, TimerKind.SLEEP, _INVOCATION)),
        lambda store: first_timers(store, 1),
    ),
    "the outbox": Queue(
        lambda number: write_message(number, OutboxMessage(1, Terminate(_INVOCATION), 0)),
        lambda store: messages_from(store, 0, 1),
    ),
}


async def head_ms(home: Path, queue: Queue, items: int) -> float:
    """CPU time to read the head of a queue, after so many items have passed through it."""
    store = RealDisk(home).open_store("queue", STORE_OPTIONS)
    try:
        reader = PartitionStore(PartitionId(0), store)
        for done in range(0, items, ITEMS_PER_WRITE):
            rows = [queue.item(n) for n in range(done, min(items, done + ITEMS_PER_WRITE))]
            await _write(store, rows)
            queue.head(reader)
            await _write(store, [Mutation(row.key, None) for row in rows])
        return median([await _pass_one(store, reader, queue, items + n) for n in range(READS)])
    finally:
        await store.close()


async def _pass_one(store: KeyValueStore, reader: TableReader, queue: Queue, number: int) -> float:
    row = queue.item(number)
    await _write(store, [row])
    began_s = time.thread_time()
    head = queue.head(reader)
    took_s = time.thread_time() - began_s
    assert head, "the queue has an item"
    await _write(store, [Mutation(row.key, None)])
    return took_s * 1000


async def _write(store: KeyValueStore, rows: Sequence[Mutation]) -> None:
    while True:
        batch = store.batch()
        for row in rows:
            if row.value is None:
                batch.delete(FAMILY, row.key)
            else:
                batch.put(FAMILY, row.key, row.value)
        try:
            return store.write(batch)
        except StoreBusy:
            await asyncio.sleep(BUSY_PAUSE_S)
