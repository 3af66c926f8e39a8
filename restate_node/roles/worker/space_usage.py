"""Measures which rows fill the stores of a worker, while a diagnosis asks for that.

No store keeps such sums, and to read all rows may take minutes. So a task reads one partition after
another, with a share of the loop. Keys are spread evenly, so the partitions that it has read give
an estimate for the others.

Drives `protocol.partition.row_sizes`.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Final

from restate_node.protocol.partition.row_sizes import KINDS, RowSizes, sizes_of
from restate_node.protocol.partition.rows.tables import CorruptTable, successor
from restate_node.roles.worker.context import WorkerContext
from restate_node.roles.worker.replica.partition_store import PartitionStore
from restate_node.runtime.ports import StoreError
from restate_node.runtime.task_center import TaskKind
from restate_node.runtime.waiters import wait_at_most
from restate_node.types.diagnosis.facts import DiskUsage, StoredRows
from restate_node.types.ids import PartitionId

PARTS_MAX: Final = 5
PAGE_ROWS_MAX: Final = 128
PAGE_BYTES_MAX: Final = 512 * 1024
PAGE_S_MAX: Final = 0.003
ANSWER_S_MAX: Final = 0.25
"""How long a diagnosis waits for a measurement that it has begun."""
PAUSE_FACTOR: Final = 9
"""After each page, the task pauses for this multiple of the time that it has read."""
KEPT_FACTOR: Final = 20
KEPT_S_MIN: Final = 10.0
"""The shortest time for which a result is kept. It is also kept for a multiple of the time that its
measurement took."""


class SpaceUsage:
    """Measures the sizes of the rows in this node's replicas."""

    def __init__(
        self, context: WorkerContext, stores: Callable[[], Mapping[PartitionId, PartitionStore]]
    ) -> None:
        self._context = context
        self._stores = stores
        self._sizes: dict[PartitionId, RowSizes] = {}
        self._measuring: asyncio.Task[None] | None = None
        self._kept_until_s = 0.0

    async def read(self) -> DiskUsage:
        """The disk usage, as far as it is known after a short wait. Cancellation-safe."""
        is_running = self._measuring is not None and not self._measuring.done()
        if not is_running and self._context.clock.monotonic() >= self._kept_until_s:
            spawn = self._context.tasks.spawn
            self._measuring = spawn(TaskKind.BACKGROUND, "sizes of rows", self._measure_all())
            await wait_at_most(ANSWER_S_MAX, asyncio.wait((self._measuring,)))
        stores = self._stores()
        on_disk = {number: store.size_bytes for number, store in stores.items()}
        known = [number for number in stores if number in self._sizes]
        total = sum((self._sizes[number] for number in known), RowSizes())
        factor = sum(on_disk.values()) / max(1, sum(on_disk[number] for number in known))
        rows = (
            StoredRows(kind, service, round(size_bytes * factor))
            for (kind, service), size_bytes in total.most_common(PARTS_MAX)
        )
        return DiskUsage(partition_bytes=sum(on_disk.values()), rows=tuple(rows))

    async def _measure_all(self) -> None:
        clock, stores = self._context.clock, self._stores()
        began_s = clock.monotonic()
        # The largest come first: a single object or invocation may fill the disk.
        for number in sorted(stores, key=lambda number: -stores[number].size_bytes):
            with suppress(StoreError, CorruptTable):  # The store was closed, or is being replaced.
                self._sizes[number] = await self._measure(stores[number])
        took_s = clock.monotonic() - began_s
        self._kept_until_s = clock.monotonic() + max(KEPT_S_MIN, KEPT_FACTOR * took_s)

    async def _measure(self, store: PartitionStore) -> RowSizes:
        clock, budget = self._context.clock, self._context.turn_budget
        sizes: RowSizes = Counter()
        for prefix in KINDS:
            start: bytes | None = prefix
            while start is not None:
                await budget.room_for(PAGE_S_MAX)
                if self._stores().get(store.partition) is not store:
                    raise StoreError("the store is being closed")
                began_s = clock.monotonic()
                rows = store.summaries.scan_some(
                    start,
                    successor(prefix),
                    rows_max=PAGE_ROWS_MAX,
                    bytes_max=PAGE_BYTES_MAX,
                    keys_only=False,
                )
                sizes.update(sizes_of(store.summaries, rows))
                start = rows[-1][0] + b"\x00" if rows else None
                budget.spend(took_s := clock.monotonic() - began_s)
                await asyncio.sleep(PAUSE_FACTOR * took_s if rows else 0)
        return sizes
