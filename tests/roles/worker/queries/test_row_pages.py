"""Pages of rows for queries: their columns, and how much one page may look at."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any, cast

import pytest
from msgspec.structs import replace

from restate_node.protocol.partition.invocations.stages import Stage
from restate_node.protocol.partition.rows.invocation_table import InvocationRecord, write_invocation
from restate_node.protocol.partition.rows.journal_table import write_entry
from restate_node.protocol.partition.rows.tables import CorruptTable, StateOwner, write_state
from restate_node.roles.worker.queries.introspection import EXAMINED_MAX, FIRST_SCAN_ROWS, read_rows
from restate_node.roles.worker.queries.partition_view import PartitionView
from restate_node.runtime.watch import Watch
from restate_node.types.execution.invocations import Caller, Failure, Origin, Retention, raw_id
from restate_node.types.execution.journal import AwaitPoint, Entry, MessageType
from restate_node.types.execution.progress import PinnedDeployment
from restate_node.types.execution.schema import Schema
from restate_node.types.execution.targets import Target, TargetKind
from restate_node.types.ids import PartitionId, Version
from restate_node.types.introspection import PARTITION_TABLES
from restate_node.types.messages.invocations import ReadRows
from restate_node.types.partition_keys import partition_key_of_key
from tests.protocol.partition.ledger import Rows as Tables

P0 = PartitionId(0)
KEPT = Retention(1000, 1000)
GREETER = Target(TargetKind.SERVICE, "Greeter", "greet")


class Idle:
    """An invoker that runs nothing."""

    def find(self, _: object) -> None:
        return None


def view(tables: Tables) -> PartitionView:
    services = SimpleNamespace(schema=Watch(Schema(Version(0))), defaults=Watch(None))
    return PartitionView(
        cast("Any", tables), cast("Any", None), cast("Any", Idle()), cast("Any", services)
    )


def record(stage: Stage, target: Target = GREETER, **fields: Any) -> InvocationRecord:
    return InvocationRecord(stage, target, 1, 2, 3, KEPT, **fields)


def counter(key: str) -> Target:
    return Target(TargetKind.OBJECT_EXCLUSIVE, "Counter", "add", key)


@pytest.mark.parametrize("table", ["sys_invocation", "sys_invocation_status", "sys_journal"])
def test_a_column_is_the_same_alone_and_with_all_others(table: str) -> None:
    """Goal: reading less changes nothing that is read. How: each column by itself, of invocations
    that have something in every column.
    """
    tables, known = Tables(scan_max=100), PARTITION_TABLES[table]
    caller = Caller(raw_id(9, 9), counter("k"))
    records = [
        record(Stage.COMPLETED, outcome=Failure(500, "no"), origin=Origin.SERVICE, caller=caller),
        record(Stage.SUSPENDED, counter("a"), awaiting=AwaitPoint((1,), (17,)), entries=2),
        record(Stage.INBOXED, origin=Origin.RESTART_AS_NEW, restarted_from=raw_id(8, 8)),
        record(Stage.INVOKED, pinned=PinnedDeployment("dp_1", 6), idempotency_key="once"),
    ]
    for number, one in enumerate(records):
        tables.write([write_invocation(raw_id(number, number), one)])
        sleep = Entry(MessageType.SLEEP_COMMAND, b"")
        tables.write([write_entry(raw_id(number, number), 0, sleep, 5)])
    whole = read_rows(view(tables), ReadRows(P0, table)).rows
    assert len(whole) == len(records)
    for at, name in enumerate(known.names):
        alone = read_rows(view(tables), ReadRows(P0, table, columns=(name,))).rows
        assert [row[0] for row in alone] == [row[at] for row in whole], name


def test_a_page_ends_although_no_row_is_wanted() -> None:
    """Goal: a filter that nothing meets does not hold the loop for a whole partition. How: more
    rows of another service than a page looks at.
    """
    tables = Tables(scan_max=1000)
    count = EXAMINED_MAX + 1
    for number in range(count):
        tables.write([write_invocation(raw_id(number, number), record(Stage.COMPLETED))])
    first = read_rows(view(tables), ReadRows(P0, "sys_invocation", service="Other"))
    assert first.rows == []
    assert first.after is not None
    last = read_rows(view(tables), ReadRows(P0, "sys_invocation", first.after, service="Other"))
    assert (last.rows, last.after) == ([], None)


def test_a_page_ends_when_its_time_is_up() -> None:
    """Goal: a query holds the loop for a moment, however many rows it reads. How: each page is late
    at once; each row comes once.
    """
    tables, found, after = Tables(scan_max=1000), list[int](), b""
    entry = Entry(MessageType.SLEEP_COMMAND, b"")
    tables.write([write_entry(raw_id(1, 1), index, entry, 5) for index in range(10)])
    pages = 0
    while after is not None:
        page = read_rows(view(tables), ReadRows(P0, "sys_journal", after), lambda: True)
        found += [row[2] for row in page.rows]
        after, pages = page.after, pages + 1
    assert found == list(range(10))
    assert pages == 10 // FIRST_SCAN_ROWS + 1


def test_a_page_ends_before_a_row_that_is_too_large() -> None:
    """Goal: the reader learns the size, and gets the row when it has memory for it. How: the second
    of three entries is large.
    """
    tables = Tables(scan_max=100)
    for index, size in enumerate((10, 5000, 10)):
        entry = Entry(MessageType.SLEEP_COMMAND, b"x" * size)
        tables.write([write_entry(raw_id(1, 1), index, entry, 5)])
    found: list[tuple[int, int]] = []
    request = ReadRows(P0, "sys_journal", columns=("index", "raw"), row_bytes_max=1000)
    for row_bytes_max in (1000, 1000, 6000):
        request = replace(request, row_bytes_max=row_bytes_max)
        page = read_rows(view(tables), request)
        found.append((len(page.rows), page.large_row_bytes // 1000))
        request = replace(request, after=page.after or b"")
    assert found == [(1, 5), (0, 5), (2, 0)]


@pytest.mark.parametrize("table", ["sys_journal", "state"])
def test_rows_with_large_values_are_counted_by_their_keys(table: str) -> None:
    """Goal: counting reads no payload. How: values that cannot be decoded."""
    tables, owner = Tables(), StateOwner(1, "Counter", "k")
    entry = write_entry(raw_id(1, 1), 0, Entry(MessageType.SLEEP_COMMAND, b""), 5)
    tables.rows = {entry.key: b"?", write_state(owner, "count", b"").key: cast("bytes", None)}
    assert len(read_rows(view(tables), ReadRows(P0, table, columns=())).rows) == 1


def test_invocations_of_a_key_are_found_by_their_place() -> None:
    """Goal: the history of one object does not cost that of the partition. How: rows of other keys
    are damaged, so that reading them would fail.
    """
    tables, key = Tables(), partition_key_of_key("mine")
    tables.write([write_invocation(raw_id(key, 1), record(Stage.INBOXED, counter("mine")))])
    damaged = {
        write_invocation(raw_id(k, 1), record(Stage.INBOXED)).key for k in (key - 1, key + 1)
    }
    tables.rows |= dict.fromkeys(damaged, b"damaged")
    found = read_rows(view(tables), ReadRows(P0, "sys_invocation", key="mine"))
    assert len(found.rows) == 1
    assert found.after is None


def test_columns_are_decoded_only_for_rows_that_pass() -> None:
    """Goal: a filter saves the work for the other columns. How: only the invocation of the wanted
    service makes the leader look for its attempts.
    """
    tables, asked = Tables(scan_max=100), []
    for number, target in enumerate([GREETER, counter("a"), GREETER]):
        tables.write([write_invocation(raw_id(number, number), record(Stage.INVOKED, target))])
    watched = replace(view(tables), invoker=SimpleNamespace(find=asked.append))
    request = ReadRows(P0, "sys_invocation", service="Counter", columns=("retry_count",))
    assert read_rows(watched, request).rows == [[None]]
    assert asked == [raw_id(1, 1)]


@pytest.mark.parametrize(
    "column", ["entry_type", "appended_at", "raw_length", "raw", "name", "entry_json"]
)
def test_a_corrupt_entry_fails_the_page(column: str) -> None:
    """Goal: no column has a guessed value, and the error names the entry. How: one row among
    others is shorter than its head.
    """
    tables, entry = Tables(scan_max=100), Entry(MessageType.SLEEP_COMMAND, b"")
    rows = [write_entry(raw_id(1, 1), index, entry, 5) for index in range(6)]
    tables.write(rows)
    tables.rows[rows[4].key] = b"\x04\x0c"
    with pytest.raises(CorruptTable, match="malformed entry 4 of inv_1"):
        read_rows(view(tables), ReadRows(P0, "sys_journal", columns=(column,)))


@pytest.mark.parametrize("table", ["sys_invocation", "sys_invocation_status", "sys_vqueues"])
def test_a_corrupt_invocation_is_not_counted(table: str) -> None:
    """Goal: a count fails, since the record says whether it is a row. How: a record that is cut."""
    tables, row = Tables(), write_invocation(raw_id(1, 1), record(Stage.COMPLETED))
    tables.rows = {row.key: cast("bytes", row.value)[:-1]}
    with pytest.raises(CorruptTable):
        read_rows(view(tables), ReadRows(P0, table, columns=()))


def test_the_type_of_an_entry_is_the_stored_one() -> None:
    """Goal: the type does not depend on the other columns, and damage stays visible. How: a message
    that cannot be decoded, and a kind that does not exist.
    """
    tables = Tables(scan_max=100)
    entries = Entry(MessageType.SLEEP_COMMAND, b"\xff\xff"), Entry(0x0777, b"")
    tables.write([write_entry(raw_id(1, 1), at, entry, 5) for at, entry in enumerate(entries)])
    alone = read_rows(view(tables), ReadRows(P0, "sys_journal", columns=("entry_type",))).rows
    assert alone == [["Command: Sleep"], ["Malformed: 0x0777"]]
    request = ReadRows(P0, "sys_journal", columns=("entry_type", "entry_json"), rows_max=1)
    [[kind, text]] = read_rows(view(tables), request).rows
    assert kind == "Command: Sleep" and text.startswith('{"error":')


def test_neighbouring_objects_keep_their_own_state() -> None:
    """Goal: an owner is decoded once for its rows, and for no others. How: keys and scopes of which
    one begins like the other.
    """
    tables = Tables(scan_max=100)
    wanted = [[scope, key, name] for scope in (None, "s") for key in ("k", "kk") for name in "ab"]
    for scope, key, name in wanted:
        tables.write([write_state(StateOwner(1, "Counter", key, scope), name, b"")])
    request = ReadRows(P0, "state", columns=("scope", "service_key", "key"))
    assert sorted(read_rows(view(tables), request).rows, key=str) == sorted(wanted, key=str)
