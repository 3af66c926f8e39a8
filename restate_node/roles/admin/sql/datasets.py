"""Tables for DataFusion. Each looks like a pyarrow data set with one fragment.

    DataFusion ─▶ get_fragments(filter) ─▶ scanner(columns, filter) ─▶ to_batches() ─▶ batches
                                                                           │
                      the loop: RowSource.open, RowScan.next_rows ◀────────┘ this thread waits

The scan fetches rows while the query runs. So a query with a limit reads few of them, and a count
keeps none in memory. DataFusion gives the scan a part of the filter, and does not check this part
itself. So the scan filters every batch.

For invocations and state, a scan need not always read all rows:

    first rows    the plan needs only the newest or oldest invocations, or the first keys of one
                  object (`limit_pushdown`): they come in that order, and the scan ends when there
                  are enough
    counted rows  the query reads no column in which these rows differ: the partition returns one of
                  them with their number, and the scan repeats it
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from dataclasses import replace
from operator import itemgetter
from typing import Any, Final

from restate_node.roles.admin.sql.arrow import RecordBatch, Schema, ds, pa
from restate_node.roles.admin.sql.arrow_tables import batch_of, schema_of
from restate_node.roles.admin.sql.planning.limit_pushdown import TopN
from restate_node.roles.admin.sql.planning.plans import columns_in
from restate_node.roles.admin.sql.planning.pushdown import restriction_of
from restate_node.roles.admin.sql.sources import OnlyByKey, Restriction, unless_it_fails
from restate_node.types.introspection import COUNTED_COLUMNS, LISTED_TABLES, STATE, STATUSES
from restate_node.types.messages.invocations import Reading
from restate_node.types.sql_table import SqlTable

READ_FOR_FIRST_MAX: Final = 20_000
"""The rows that a scan reads to find the first ones that pass a filter. Beyond this, it is cheaper
to read all rows by key.
"""
REPEATED_ROWS: Final = 65_536
"""The size of a batch of equal rows."""

ReadTable = Callable[[SqlTable, Restriction], Iterator[list[list[Any]]]]
"""Reads the rows of a table in portions. It blocks the thread."""


class TableDataset(ds.Dataset):  # pyright: ignore[reportUntypedBaseClass]
    """One table during one query, in the shape of a pyarrow data set."""

    def __init__(self, table: SqlTable, read: ReadTable) -> None:  # the base has no initialiser
        self._table = table
        self._read = read
        self._schema = schema_of(table)
        self.first: TopN | None = None
        """The first rows that the query needs, if it does not need all. Set before the query runs.
        """
        self.likely_rows = 0
        """As `Restriction.first`, for a limit without an order. It only sizes the first pages."""
        self.is_grouped_by_key = False
        """Whether one completed invocation for each service and key is sufficient."""
        self.targets: tuple[str, ...] = ()
        """As `Restriction.targets`."""
        self.filter: Any = None
        """The filter of the last scan that DataFusion has planned."""
        self.is_whole = False
        """Whether the last scan returned all rows that pass, and not only the first."""

    @property
    def schema(self) -> Schema:
        return self._schema

    def get_fragments(self, filter: Any = None) -> list[TableDataset]:
        """Return the table itself as its only fragment."""
        self.filter = filter
        return [self]

    @property
    def physical_schema(self) -> Schema:
        return self._schema

    def scanner(
        self, schema: Any = None, columns: list[str] | None = None, filter: Any = None, **_: Any
    ) -> TableScanner:
        """A scan of these columns, for the rows that pass the filter."""
        self.is_whole = False
        return TableScanner(self, self._table, self._read, columns, filter)


class TableScanner:
    """One scan of a table."""

    def __init__(
        self,
        dataset: TableDataset,
        table: SqlTable,
        read: ReadTable,
        columns: list[str] | None,
        expression: Any,
    ) -> None:
        self.dataset_schema = dataset.schema
        self._dataset = dataset
        self._table = table
        self._read = read
        self._columns = list(table.names) if columns is None else columns
        self._expression = expression
        self._first = dataset.first
        self._names = columns_in(table, str(expression)).union(self._columns)

    @property
    def projected_schema(self) -> Schema:
        return pa.schema([self.dataset_schema.field(name) for name in self._columns])

    def to_batches(self) -> Iterator[RecordBatch]:
        """Yield the rows that pass the filter, in source order. Raises the source's exceptions."""
        restriction = Restriction(columns=self._names)
        with unless_it_fails():
            proved = restriction_of(self._table, self.dataset_schema, self._expression)
            restriction = replace(proved, columns=self._names)
        yield from self._batches(replace(restriction, targets=self._dataset.targets))

    def _batches(self, restriction: Restriction) -> Iterable[RecordBatch]:
        with unless_it_fails():
            return self._fewer_rows(restriction)
        self._dataset.is_whole = True
        return self._all_rows(replace(restriction, first=self._dataset.likely_rows))

    def _fewer_rows(self, restriction: Restriction) -> Iterable[RecordBatch]:
        """Scan with a shortcut that reads fewer rows. Raises OnlyByKey if none applies."""
        if self._first is not None and self._table.name == STATE.name:
            if not restriction.is_of_one_object:
                raise OnlyByKey
            return self._first_keys(restriction, self._first.count)
        if self._first is not None:
            return self._first_rows(restriction, self._first)
        if self._table.name in LISTED_TABLES and self._names <= COUNTED_COLUMNS:
            return self._repeated(self._counted_rows(restriction))
        if self._dataset.is_grouped_by_key:
            return self._one_of_each_key(restriction)
        raise OnlyByKey

    def _all_rows(self, restriction: Restriction) -> Iterator[RecordBatch]:
        for rows in self._read(self._table, restriction):
            found = pa.Table.from_batches([batch_of(self._table, rows, self._names)])
            yield from self._passing(found).select(self._columns).to_batches()

    def _passing(self, rows: Any) -> Any:
        return rows if self._expression is None else rows.filter(self._expression)

    # ------------------------------------------------------------ less than all

    def _first_rows(self, restriction: Restriction, first: TopN) -> list[RecordBatch]:
        """The first rows that pass the filter, with their ties if needed. Raises OnlyByKey."""
        names = self._names | {first.column}
        reading = _READINGS[first.column, first.newest_first]
        restriction = replace(
            restriction,
            columns=names,
            reading=reading,
            first=first.count,
            with_ties=first.with_ties,
        )
        time = self._table.ordered(names).index(first.column)
        found: list[RecordBatch] = []
        times: list[int] = []
        read = 0
        for rows in self._read(self._table, restriction):
            if len(times) >= first.count and rows[0][time] != times[first.count - 1]:
                break
            read += len(rows)
            if read > READ_FOR_FIRST_MAX:
                raise OnlyByKey
            passing = self._passing(pa.Table.from_batches([batch_of(self._table, rows, names)]))
            times += passing[first.column].cast(pa.int64()).to_pylist()
            found += passing.select(self._columns).to_batches()
            if len(times) >= first.count and (
                not first.with_ties or rows[-1][time] != times[first.count - 1]
            ):
                break
        else:
            self._dataset.is_whole = True
            return found
        # Later rows may lack some of their ties, and a filter above the scan could reach them.
        count = first.count + times[first.count :].count(times[first.count - 1])
        return pa.Table.from_batches(found).slice(0, count).to_batches()

    def _first_keys(self, restriction: Restriction, count: int) -> Iterator[RecordBatch]:
        """At least the first rows of one object's state, which is stored in the order of keys."""
        for batch in self._all_rows(restriction):
            yield batch
            if (count := count - batch.num_rows) <= 0:
                return
        self._dataset.is_whole = True

    def _one_of_each_key(self, restriction: Restriction) -> list[RecordBatch]:
        """Read all unfinished invocations, and one completed invocation for each key.

        The unfinished invocations are read first, so that none is missed if it ends meanwhile.
        Raises OnlyByKey.
        """
        statuses = restriction.statuses or STATUSES[self._table.name]
        found: list[RecordBatch] = []
        if live := statuses - {"completed"}:
            found += self._all_rows(replace(restriction, statuses=live))
        if "completed" in statuses:
            ended = frozenset(["completed"])
            reading = Reading.ONE_OF_EACH_KEY
            found += self._all_rows(replace(restriction, statuses=ended, reading=reading))
        return found

    def _counted_rows(self, restriction: Restriction) -> list[tuple[Any, int]]:
        """Read each group of equal rows as a pair: a table of one row, and the group's size.

        Raises OnlyByKey.
        """
        restriction = replace(restriction, reading=Reading.COUNTED)
        found: list[tuple[Any, int]] = []
        for rows in self._read(self._table, restriction):
            counts = pa.array([row[-1] for row in rows], pa.int64())
            batch = batch_of(self._table, rows, self._names).append_column(_NUMBER, counts)
            passing = self._passing(pa.Table.from_batches([batch]))
            for at, count in enumerate(passing[_NUMBER].to_pylist()):
                found.append((passing.slice(at, 1).select(self._columns), count))
        return found

    def _repeated(self, counted: list[tuple[Any, int]]) -> Iterator[RecordBatch]:
        """Expand counted groups into repeated rows.

        The smallest groups come first, so that a query with a limit sees rows of each kind.
        """
        for row, count in sorted(counted, key=itemgetter(1)):
            [batch] = row.combine_chunks().to_batches()
            batch = batch.take(pa.repeat(pa.scalar(0), min(count, REPEATED_ROWS)))
            for start in range(0, count, REPEATED_ROWS):
                yield batch.slice(0, min(count - start, REPEATED_ROWS))


_NUMBER: Final = "number of rows"
_READINGS: Final = {
    ("created_at", True): Reading.NEWEST_FIRST,
    ("created_at", False): Reading.OLDEST_FIRST,
    ("modified_at", True): Reading.LAST_CHANGED_FIRST,
    ("modified_at", False): Reading.FIRST_CHANGED_FIRST,
}
