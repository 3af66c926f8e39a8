"""The database of one partition on one node.

    records of the log ─▶ Transaction ─▶ one WriteBatch: mutations, dedup, applied LSN, index
                                            │ visible at once
                                            └─ flush ─▶ durable LSN

It has no write-ahead log of its own, because the partition's log is one: after a crash the store is
as it was at its last flush, or a little later, and says itself which records it still needs. Since
the applied LSN is written together with what was applied, each record is applied once (P3).
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from itertools import chain
from typing import Final

from restate_node.protocol.partition import tables
from restate_node.protocol.partition.invocation_index import InvocationIndex
from restate_node.protocol.partition.invocation_table import INVOCATION
from restate_node.protocol.partition.large_results import (
    INLINE_BYTES_MAX,
    is_split,
    joined,
    result_key,
    split,
    without_result,
)
from restate_node.protocol.partition.tables import Mutation
from restate_node.protocol.partition.transaction import Transaction
from restate_node.roles.worker.recent_rows import RecentRows
from restate_node.runtime.ports import Disk, KeyValueStore, StoreOptions, WriteBatch
from restate_node.types.data_format import Format, NewerFormat, objection
from restate_node.types.ids import PartitionId
from restate_node.types.offsets import Lsn

FAMILY: Final = "data"
DIRECTORY: Final = "db"
WRITE_BUFFER_BYTES: Final = 32 * 1024 * 1024
STORE_OPTIONS: Final = StoreOptions(
    (FAMILY,), write_ahead_log=False, write_buffer_bytes=WRITE_BUFFER_BYTES
)
MACHINE_ROWS_MAX: Final = 1000
"""There are fewer than ten."""


def store_path(partition: PartitionId) -> str:
    """`db/3`, below the node's data directory."""
    return f"{DIRECTORY}/{partition}"


class Summaries:
    """An IndexReader of the same rows, in which large results of invocations are empty."""

    def __init__(self, store: KeyValueStore, recent: RecentRows) -> None:
        self._store = store
        self._recent = recent

    def get(self, key: bytes) -> bytes | None:
        row = self._recent.get(key)
        if row is None:
            row = self._store.get(FAMILY, key)
        return without_result(key, row) if row else None

    def scan(self, start: bytes, end: bytes, *, rows_max: int) -> list[tuple[bytes, bytes]]:
        rows = self._store.scan(FAMILY, start, end, rows_max=rows_max)
        return [(key, without_result(key, row)) for key, row in rows]

    def scan_some(
        self, start: bytes, end: bytes, *, rows_max: int, bytes_max: int, keys_only: bool
    ) -> list[tuple[bytes, bytes]]:
        """Scan with a limit on bytes, or for keys only."""
        rows = self._store.scan(
            FAMILY, start, end, rows_max=rows_max, bytes_max=bytes_max, keys_only=keys_only
        )
        return [(key, without_result(key, row)) for key, row in rows]

    def scan_back(self, start: bytes, end: bytes, *, rows_max: int) -> list[tuple[bytes, bytes]]:
        """Scan backwards. Meant for the index, whose rows have no values."""
        return self._store.scan(FAMILY, start, end, rows_max=rows_max, reverse=True)


class PartitionStore:
    """A TableReader; changed by committing transactions."""

    def __init__(self, partition: PartitionId, store: KeyValueStore) -> None:
        """Raises StoreError, CorruptTable, NewerFormat."""
        self._store = store
        self._partition = partition
        start, end = tables.MACHINE, tables.successor(tables.MACHINE)
        self._recent = RecentRows(store.scan(FAMILY, start, end, rows_max=MACHINE_ROWS_MAX))
        self.summaries = Summaries(store, self._recent)
        """For lists."""
        if (reason := objection(self.format)) is not None:
            raise NewerFormat(f"the database of partition {partition} has {reason}")
        self._applied = tables.read_applied(self, partition)
        self._durable = self._applied
        self._unflushed_bytes = 0
        self.index = InvocationIndex(self.summaries, self._applied)
        """For reading; `build_index` completes it."""
        self._index_is_unflushed = False

    @staticmethod
    async def open(disk: Disk, partition: PartitionId) -> PartitionStore:
        """Open or create; blocks for a few fsyncs. Raises StoreError, CorruptTable, NewerFormat."""
        store = disk.open_store(store_path(partition), STORE_OPTIONS)
        try:
            return PartitionStore(partition, store)
        except BaseException:
            await store.close()
            raise

    @property
    def partition(self) -> PartitionId:
        return self._partition

    @property
    def applied(self) -> Lsn:
        """The last record whose consequences are visible."""
        return self._applied

    @property
    def durable(self) -> Lsn:
        """The last record that survives a crash for certain."""
        return self._durable

    @property
    def format(self) -> int:
        """The newest format that its rows may have."""
        return tables.read_format(self, self._partition)

    @property
    def unflushed_bytes(self) -> int:
        return self._unflushed_bytes

    def get(self, key: bytes) -> bytes | None:
        row = self._recent.get(key)
        if row is not None:
            return row or None
        row = self._store.get(FAMILY, key)
        if row is None:
            self._recent.note([Mutation(key, None)])
            return None
        return self._whole(key, row)

    def scan(self, start: bytes, end: bytes, *, rows_max: int) -> list[tuple[bytes, bytes]]:
        rows = self._store.scan(FAMILY, start, end, rows_max=rows_max)
        return [(key, self._whole(key, row)) for key, row in rows]

    def _whole(self, key: bytes, row: bytes) -> bytes:
        if not is_split(key, row):
            return row
        return joined(key, row, self._store.get(FAMILY, result_key(key)))

    def begin(self) -> Transaction:
        """A transaction over the present rows; one at a time."""
        return Transaction(self)

    def commit(self, transaction: Transaction) -> None:
        """Make it visible at once and whole. Raises StoreBusy (nothing was written; try again) and
        other StoreErrors (unknown; open the store anew).
        """
        applied = tables.read_applied(transaction, self._partition)
        assert applied > self._applied, f"applied LSN would move from {self._applied} to {applied}"
        mutations = transaction.mutations()
        invocations = [mutation for mutation in mutations if mutation.key.startswith(INVOCATION)]
        beside = self._beside(invocations)
        heads = _heads(invocations, beside) if beside else invocations
        change = self.index.change(heads, self.summaries.get, applied)
        rows = (dict(mutations) | beside).items() if beside else mutations
        batch = self._store.batch()
        _fill(batch, chain(change.mutations, rows))
        self._store.write(batch)
        self._recent.note(mutations)
        self.index.written(change)
        self._applied = applied
        self._unflushed_bytes += transaction.size_bytes

    def _beside(self, invocations: Iterable[Mutation]) -> dict[bytes, bytes | None]:
        """Rows to write instead of some of these: large results have rows of their own."""
        changes: dict[bytes, bytes | None] = {}
        for key, row in invocations:
            is_small = row is not None and len(row) <= INLINE_BYTES_MAX
            if is_small or self.format < Format.SECOND:
                continue
            head, result = (row, None) if row is None else split(key, row)
            changes |= {key: head, result_key(key): result}
        return changes

    def build_index(self, rows_max: int) -> None:
        """Index up to `rows_max` more invocations. Raises StoreError, as `commit` does."""
        if self.index.is_built:
            self.index.read_invoked(self.summaries)
            return
        batch = self._store.batch()
        if not self.index.has_begun:
            batch.delete_range(FAMILY, tables.INDEX, tables.successor(tables.INDEX))
        change = self.index.build(self.summaries, rows_max, self._applied)
        _fill(batch, change.mutations)
        self._store.write(batch)
        self.index.written(change)
        self._index_is_unflushed = True

    async def flush(self) -> None:
        """Make what is applied durable. Raises StoreError. Cancellation-safe."""
        applied, flushed_bytes = self._applied, self._unflushed_bytes
        if applied == self._durable and not self._index_is_unflushed:
            return
        self._index_is_unflushed = False
        await self._store.flush()
        self._durable = max(self._durable, applied)
        self._unflushed_bytes = max(0, self._unflushed_bytes - flushed_bytes)

    async def export(self, path: str) -> Lsn:
        """Write a copy to a directory of the same disk; it holds all records up to the LSN that is
        returned, and perhaps some more. Raises StoreError.
        """
        applied = self._applied
        await self.flush()
        await self._store.checkpoint(path)
        return applied

    async def close(self) -> None:
        """Release the files. Unflushed changes are replayed from the log later."""
        await self._store.close()


def _heads(invocations: Iterable[Mutation], beside: Mapping[bytes, bytes | None]) -> list[Mutation]:
    """The mutations without large results, which the index would otherwise decode."""
    heads = [(key, beside.get(key, row)) for key, row in invocations]
    return [Mutation(key, row and without_result(key, row)) for key, row in heads]


def _fill(batch: WriteBatch, mutations: Iterable[tuple[bytes, bytes | None]]) -> None:
    for key, value in mutations:
        if value is None:
            batch.delete(FAMILY, key)
        else:
            batch.put(FAMILY, key, value)
