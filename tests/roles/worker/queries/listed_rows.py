"""Shared by the tests of lists: invocations with random histories, and a leader that runs some."""

from __future__ import annotations

from collections.abc import Sequence
from random import Random
from typing import Any, cast

from msgspec.structs import replace

from restate_node.protocol.partition.invocation_index import InvocationIndex
from restate_node.protocol.partition.invocations.stages import Stage
from restate_node.protocol.partition.rows.invocation_table import InvocationRecord, write_invocation
from restate_node.protocol.partition.rows.tables import Mutation
from restate_node.roles.admin.sql.partition_scans import open_scan
from restate_node.roles.admin.sql.sources import InMemoryScan, Restriction, RowScan
from restate_node.roles.worker.queries.introspection import read_rows
from restate_node.roles.worker.queries.invocation_lists import read_bound
from restate_node.roles.worker.queries.partition_view import PartitionView, QueryTables
from restate_node.runtime.memory_budget import MemoryBudget
from restate_node.types.execution.invocations import (
    Failure,
    RawInvocationId,
    Retention,
    Success,
    raw_id,
)
from restate_node.types.execution.progress import PinnedDeployment
from restate_node.types.execution.targets import Target, TargetKind
from restate_node.types.ids import PartitionId
from restate_node.types.introspection import LISTED_TABLES
from restate_node.types.log.offsets import Lsn
from restate_node.types.messages.invocations import Reading, ReadRows
from restate_node.types.messages.invocations import Rows as Page
from restate_node.types.partitions import PartitionTable
from restate_node.types.sql_table import Source, SqlTable
from tests.protocol.partition.ledger import Rows

P = PartitionId(3)
TARGETS = [
    Target(TargetKind.SERVICE, "Greeter", "greet"),
    Target(TargetKind.SERVICE, "Greeter", "leave"),
    Target(TargetKind.OBJECT_EXCLUSIVE, "Counter", "add", "mine"),
]


class Run:
    """The attributes of a run that introspection reads."""

    attempt = None
    is_in_flight = waits_for_worker = False
    retry_count = failures_in_step = 0
    deployment = server = last_failure = None

    def __init__(self, invocation: RawInvocationId, rng: Random) -> None:
        self.invocation = invocation
        self.last_start_ms = rng.choice([None, 5])
        self.next_retry_ms = rng.choice([None, 5])


class Runs:
    """An invoker that has begun some invocations."""

    def __init__(self, runs: list[Run]) -> None:
        self.runs = {run.invocation: run for run in runs}

    def find(self, invocation: RawInvocationId) -> Run | None:
        return self.runs.get(invocation)

    def begun(self) -> list[Run]:
        return list(self.runs.values())


def some_record(rng: Random) -> InvocationRecord:
    stage = rng.choice(list(Stage))
    outcome = rng.choice([Success(b"1"), Failure(500, "no")]) if stage is Stage.COMPLETED else None
    retention = Retention(rng.choice([0, 1000, 1000]), 0)
    times = (rng.randrange(5), rng.randrange(5))  # few, so that many are equal
    pinned = rng.choice([None, PinnedDeployment("dp_1", 5), PinnedDeployment("dp_2", 5)])
    record = InvocationRecord(
        stage, rng.choice(TARGETS), *times, 1, retention, outcome=outcome, pinned=pinned
    )
    record = record.with_(idempotency_key=[None, "greet", "ü", ""][sum(times) % 4])
    if stage is not Stage.COMPLETED:
        return record
    return record.with_(completed_at_ms=times[0] + rng.randrange(-1, 8))  # a clock was set back


def view_of(
    store: QueryTables, index: InvocationIndex, rng: Random, uuid: int = 1
) -> PartitionView:
    """A view with runs of random invocations, some of which are no longer invoked."""
    ids = [raw_id(n, uuid) for n in range(30) if rng.random() < 0.3]
    runs = Runs([Run(invocation, rng) for invocation in ids])
    return PartitionView(store, index, cast("Any", runs), cast("Any", None))


class Tables(Rows):
    """Rows with an index."""

    def __init__(self, rng: Random, uuid: int, writes: int = 11, keys: int = 30) -> None:
        super().__init__(scan_max=50)
        self.index = InvocationIndex(self, Lsn(0))
        for lsn in range(1, writes + 1):
            ids = {rng.randrange(keys) for _ in range(5)}
            mutations = [write_invocation(raw_id(n, uuid), some_record(rng)) for n in sorted(ids)]
            self.commit(mutations, lsn)

    def commit(self, mutations: list[Mutation], lsn: int) -> None:
        change = self.index.change(mutations, self.get, Lsn(lsn))
        self.write([*mutations, *change.mutations])
        self.index.written(change)

    def scan_back(self, start: bytes, end: bytes, *, rows_max: int) -> list[tuple[bytes, bytes]]:
        keys = sorted((key for key in self.rows if start <= key < end), reverse=True)
        return [(key, self.rows[key]) for key in keys[: min(rows_max, 2)]]


class Leaders:
    """The source of the rows of some partitions, whose leaders have indexes or have none."""

    def __init__(self, seed: int, indexed: int, writes: int = 11, keys: int = 30) -> None:
        rng = Random(seed)
        self.tables = [Tables(rng, uuid, writes, keys) for uuid in range(3)]
        self.views = [view_of(one, one.index, rng, uuid) for uuid, one in enumerate(self.tables)]
        self.indexed = indexed
        self.by_key = 0
        """Pages that were read by key."""
        self.sent_rows = 0

    def open(self, table: SqlTable, restriction: Restriction) -> RowScan:
        if table.source is not Source.PARTITIONS:
            return InMemoryScan([])
        partitions, memory = PartitionTable.equal_ranges(3), MemoryBudget(0).share()
        return open_scan(self.page, table, restriction, partitions, memory, self.bounds)

    async def bounds(self, reads: Sequence[ReadRows]) -> dict[int, int | None]:
        """The second partition has none, as if its answer were lost."""
        known = [read for read in reads if read.partition in set(range(self.indexed)) - {1}]
        return {r.partition: read_bound(self.views[r.partition].index, r) for r in known}

    async def page(self, request: ReadRows) -> Page:
        if request.partition >= self.indexed:
            request = replace(request, reading=Reading.BY_KEY)
        page = read_rows(self.views[request.partition], request)
        self.by_key += page.reading is Reading.BY_KEY and request.table in LISTED_TABLES
        self.sent_rows += len(page.rows)
        return page
