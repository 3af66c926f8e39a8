"""Rows that mean the same have the same hashes, whichever release has written them."""

from __future__ import annotations

import asyncio
import tarfile
from pathlib import Path

import msgspec
import pytest

from restate_node.protocol.comparison.canonical_rows import RECORDS, canonical_row
from restate_node.protocol.comparison.row_hashes import hash_rows
from restate_node.protocol.comparison.verdict import RETRY_MS, is_due
from restate_node.protocol.partition.apply import apply, raise_format
from restate_node.protocol.partition.invocations.stages import Stage
from restate_node.protocol.partition.rows import large_results, tables
from restate_node.protocol.partition.rows.invocation_table import InvocationRecord, write_invocation
from restate_node.protocol.partition.rows.outbox_table import OutboxMessage, write_message
from restate_node.protocol.partition.rows.tables import LastComparison
from restate_node.protocol.partition.rows.transaction import Transaction
from restate_node.roles.log_server.log_store import DATA, LogStore, position_of
from restate_node.roles.worker.replica.buffered_rows import BufferedRows
from restate_node.roles.worker.replica.partition_store import STORE_OPTIONS, store_path
from restate_node.runtime.real.disk import RealDisk
from restate_node.types.cooperative import at_once
from restate_node.types.execution.invocations import Invocation, Retention, Success, raw_id
from restate_node.types.execution.targets import Target, TargetKind
from restate_node.types.execution.trace_context import InvocationTrace, SpanContext
from restate_node.types.ids import loglet_log
from restate_node.types.log.records import iterate
from restate_node.types.log.replication import ReplicationProperty
from restate_node.types.messages.comparisons import HashRows
from restate_node.types.partitions import PartitionTable
from restate_node.types.wal import Invoke
from restate_node.wire import journal_codec
from restate_node.wire.wal import decode_record, format_of_record
from tests.process.test_stored_data import STORED

PARTITIONS = PartitionTable.equal_ranges(4, ReplicationProperty.of_nodes(1), 1).partitions
ID, TARGET = raw_id(1, 2), Target(next(iter(TargetKind)), "S", "h")
RECORD = InvocationRecord(Stage.COMPLETED, TARGET, 1, 2, 3, Retention())
DAY_MS = 24 * RETRY_MS


class Rows(dict[bytes, bytes]):
    """A TableReader."""

    def scan(self, start: bytes, end: bytes, *, rows_max: int) -> list[tuple[bytes, bytes]]:
        return sorted(row for row in self.items() if start <= row[0] < end)[:rows_max]


def sums(rows: tables.TableReader) -> tuple[int, ...]:
    return at_once(hash_rows(rows, HashRows(0, 0))).sums


def sums_of(*rows: tables.Mutation) -> tuple[int, ...]:
    return sums(Rows({row.key: row.value for row in rows}))


def read_stored(name: str, directory: Path) -> tuple[dict[int, Rows], dict[int, list[bytes]]]:
    """The rows of each partition, and the records of its log."""
    with tarfile.open(STORED / f"{name}.tar.gz") as archive:
        archive.extraction_filter = getattr(tarfile, "data_filter", None)  # since Python 3.11.4
        archive.extractall(directory)
    disk, stores, logs = RealDisk(directory / "data/n1"), {}, {}

    async def read() -> None:
        for number in PARTITIONS:
            store = disk.open_store(store_path(number), STORE_OPTIONS)
            stores[number] = Rows(tables.rows_between(BufferedRows(store), b"", tables.LAST_KEY))
            await store.close()
        log = LogStore.open(disk)
        for key, row in log.store.scan(DATA, b"", b"\xff", rows_max=1 << 20, bytes_max=1 << 30):
            records = map(bytes, iterate(log.sound_run(key, row)[1].body))
            logs.setdefault(loglet_log(position_of(key)[0]), []).extend(records)
        await log.store.close()

    asyncio.run(read())
    return stores, logs


def test_stores_of_the_first_release_equal_a_replay(tmp_path: Path) -> None:
    """Goal: no false alarm after an upgrade. How: this release applies the same logs."""
    stores, logs = read_stored("format-1-stopped", tmp_path)
    for number, stored in stores.items():
        replayed = Transaction(Rows())
        for lsn, record in enumerate(logs[number][: tables.read_applied(stored, number)], 1):
            raise_format(number, format_of_record(record), replayed)
            apply(PARTITIONS[number], journal_codec, lsn, decode_record(record), replayed)
        assert dict(tables.all_rows(replayed)) != dict(tables.all_rows(stored))
        assert sums(replayed) == sums(stored)


def test_all_records_of_the_second_release_are_decoded(tmp_path: Path) -> None:
    """Goal: no row is hashed by its bytes because the table has a wrong type. How: a store with
    all features of that release.
    """
    stores, _ = read_stored("format-2-stopped", tmp_path)
    kinds = set()
    for stored in stores.values():
        for key, row in stored.items():
            if (kind := key[: tables.KIND_BYTES]) in RECORDS:
                msgspec.msgpack.decode(canonical_row(stored, key, row), type=RECORDS[kind])
                kinds.add(kind)
    assert len(kinds) >= 10


def test_how_a_replica_stores_a_row_does_not_count() -> None:
    """Goal: index, split results and traces give no alarm, but other values do. How: pairs."""
    whole = write_invocation(ID, RECORD.with_(outcome=Success(bytes(5000))))
    head, result = large_results.split(whole.key, whole.value)
    split = tables.Mutation(whole.key, head), tables.Mutation(b"xr" + ID, result)
    assert sums_of(whole) == sums_of(*split, tables.Mutation(tables.INDEX + b"?", b""))
    assert sums_of(whole) != sums_of(split[0], tables.Mutation(b"xr" + ID, result + b"?"))
    assert sums_of(whole) != sums_of(split[0])

    def traced(trace: InvocationTrace | None) -> tuple[int, ...]:
        message = OutboxMessage(1, Invoke(Invocation(ID, TARGET, b"", trace=trace)), 2)
        return sums_of(write_invocation(ID, RECORD.with_(trace=trace)), write_message(1, message))

    assert traced(None) == traced(InvocationTrace(SpanContext("1" * 32, "2" * 16)))


@pytest.mark.parametrize(
    ("last", "tried_ms", "expected"),
    [
        (None, RETRY_MS, True),
        (None, RETRY_MS - 1, False),
        (LastComparison(1, -DAY_MS, True), RETRY_MS, True),
        (LastComparison(1, -DAY_MS, True), 1000, False),
        (LastComparison(1, 1 - DAY_MS, True), RETRY_MS, False),
        (LastComparison(1, 9 * DAY_MS, True), RETRY_MS, True),  # by a wrong clock
        (LastComparison(1, -RETRY_MS, False), RETRY_MS, True),
    ],
)
def test_when_a_comparison_is_due(
    last: LastComparison | None, tried_ms: int, expected: bool
) -> None:
    """Goal: daily, and hourly without a good result. How: a table; the time is 0."""
    assert is_due(last, -tried_ms, 0, DAY_MS) is expected
