"""The jobs that read all rows of a copy of a partition's store. `store_jobs` runs them."""

from __future__ import annotations

from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from typing import Final

import msgspec

from restate_node.protocol.comparison.row_hashes import hash_rows
from restate_node.protocol.partition.rows import tables
from restate_node.roles.worker.replica.buffered_rows import BufferedRows
from restate_node.roles.worker.replica.partition_store import STORE_OPTIONS
from restate_node.roles.worker.store_jobs import Report
from restate_node.runtime.cooperative import run_steps
from restate_node.runtime.ports import Disk, StoreError
from restate_node.types.cooperative import Steps
from restate_node.types.ids import PartitionId
from restate_node.types.log.offsets import Lsn
from restate_node.types.messages.comparisons import HashRows, RowHashes

PAGE_ROWS_MAX: Final = 1024


class HashJob(msgspec.Struct, frozen=True, array_like=True, tag="hash"):
    """Hashes the store in that directory, which must have applied exactly the requested LSN."""

    path: str
    request: HashRows

    async def run(self, disk: Disk, report: Report) -> RowHashes:
        async with _rows_in(disk, self.path) as rows:
            if (applied := tables.read_applied(rows, self.request.partition)) != self.request.lsn:
                raise StoreError(f"its copy has applied LSN {applied} instead")
            return await run_steps(hash_rows(rows, self.request))


class ScanResult(msgspec.Struct, frozen=True, array_like=True, tag="rows"):
    """The result of reading all rows of a store."""

    applied: Lsn
    rows: int
    hashes: RowHashes | None


class ScanJob(msgspec.Struct, frozen=True, array_like=True, tag="read"):
    """Reads each row, also those of the index and in blob files, so that any corruption shows."""

    path: str
    partition: PartitionId
    with_hashes: bool = False

    async def run(self, disk: Disk, report: Report) -> ScanResult:
        async with _rows_in(disk, self.path) as rows:
            applied, hashes = tables.read_applied(rows, self.partition), None
            if self.with_hashes:
                hashes = await run_steps(hash_rows(rows, HashRows(self.partition, applied)))
            return ScanResult(applied, await run_steps(_count(rows)), hashes)


def _count(rows: BufferedRows) -> Steps[int]:
    count, start = 0, tables.FIRST_KEY
    while page := rows.scan(start, tables.LAST_KEY, rows_max=PAGE_ROWS_MAX):
        count, start = count + len(page), page[-1][0] + b"\x00"
        yield
    return count


@asynccontextmanager
async def _rows_in(disk: Disk, path: str) -> AsyncGenerator[BufferedRows]:
    store = disk.open_store(path, STORE_OPTIONS)
    try:
        yield BufferedRows(store)
    finally:
        await store.close()
