"""Answers `ReadRows`: pages of a partition's tables, as SQL knows them.

    ReadRows(table, after) ─▶ scan of one kind of key ─▶ rows ─▶ Rows(rows, after)

A page is read within one turn of the loop, so it is consistent in itself; two pages may show two
moments. It is bounded in the rows and bytes that it looks at, and in time. Filters choose where to
scan if the key or an index begins with what is asked for, and drop rows otherwise. Only the columns
that the reader looks at are made.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from itertools import islice
from typing import Any, Final

import msgspec
from msgspec.structs import replace

from restate_node.protocol.partition.flow.tree import COUNTER, QUEUE
from restate_node.protocol.partition.object_index import ObjectIndex
from restate_node.protocol.partition.rows.invocation_table import (
    INVOCATION,
    RUNNING,
    read_invocation,
)
from restate_node.protocol.partition.rows.journal_table import (
    ENTRY,
    EVENT,
    decode_entry,
    decode_event,
    read_entry,
    read_notification,
    split_entry_key,
    time_and_size,
)
from restate_node.protocol.partition.rows.promise_table import PROMISE, decode_promise
from restate_node.protocol.partition.rows.queue_table import INBOX, LOCK, decode_waiting, read_patch
from restate_node.protocol.partition.rows.scoped_keys import SCOPED_KEY, key_hash
from restate_node.protocol.partition.rows.tables import (
    KIND_BYTES,
    STATE,
    StateOwner,
    owner_in,
    owner_prefix,
    owner_prefix_in,
    service_prefix,
    successor,
)
from restate_node.protocol.partition.rows.value_table import large_value_in, read_piece, size_of
from restate_node.roles.worker.queries import flow_rows
from restate_node.roles.worker.queries.invocation_lists import read_listed
from restate_node.roles.worker.queries.invocation_rows import (
    PartitionView,
    Values,
    Wanted,
    invocation_values,
    state_values,
    status_values,
)
from restate_node.roles.worker.queries.large_cells import LargeCell, cell_of
from restate_node.runtime.cooperative import run_steps
from restate_node.types import introspection as sql
from restate_node.types.execution.failure_messages import failure_text
from restate_node.types.execution.invocations import (
    RAW_ID_BYTES,
    Failure,
    RawInvocationId,
    Success,
    id_text,
    partition_key_of_id,
)
from restate_node.types.execution.journal import CompletionId, Entry
from restate_node.types.messages.fabric import RpcCode, RpcFailure
from restate_node.types.messages.invocations import Reading, ReadRows, Rows
from restate_node.types.partition_keys import partition_key_of_key, partition_key_of_scope
from restate_node.types.sql_table import SqlTable
from restate_node.types.texts.textual_ids import state_patch_id
from restate_node.wire import journal_codec
from restate_node.wire.journal_rendering import CalleeInfo, LargeText, call_of, describe
from restate_node.wire.value_splitter import with_values

PAGE_BYTES_MAX: Final = 1024 * 1024
PAGE_ROWS_MAX: Final = 256
EXAMINED_MAX: Final = 1024
"""The rows that one page examines, including those that it leaves out."""
PAGE_S_MAX: Final = 0.002
FIRST_SCAN_ROWS: Final = 2
SCAN_ROWS_MAX: Final = 64
_SIZED: Final = (str, bytes, LargeText, LargeCell)
"""The types of values that may be large."""
SCAN_BYTES_MAX: Final = 256 * 1024
FEW_OBJECTS: Final = 512
"""Up to this many objects of a service in a partition are sought one by one. A scan finds more of
them sooner."""


class _TableLayout(msgspec.Struct, frozen=True):
    """How the rows of one SQL table are stored: under an invocation id or under an owner."""

    table: SqlTable
    prefix: bytes
    by_invocation: bool
    values: Callable[[PartitionView, bytes, bytes, Wanted], Values | None]
    in_key: Wanted = frozenset()
    """If values may be large: the columns for which the key of a row is sufficient."""
    contents: Wanted = frozenset()
    """The columns that need the pieces of a large value."""


def read_rows(
    view: PartitionView, request: ReadRows, is_late: Callable[[], bool] = lambda: False
) -> Rows:
    """Read one page of a table, which may be empty.

    Reading ends soon after `is_late` returns True. Raises RpcFailure for a table that partitions do
    not have.
    """
    kind = _KINDS.get(request.table)
    if kind is None:
        raise RpcFailure(RpcCode.FORBIDDEN, f"partitions have no table {request.table!r}")
    page = _read_page(view, kind, request, is_late)
    return page if request.columns is None else replace(page, is_narrow=True)


def _read_page(
    view: PartitionView, kind: _TableLayout, request: ReadRows, is_late: Callable[[], bool]
) -> Rows:
    if request.reading is not Reading.BY_KEY and request.table in sql.LISTED_TABLES:
        listed = read_listed(view, kind.table, request, _columns(kind.table, request), is_late)
        if listed is not None:
            return listed
    if (index := view.objects) is not None and _selects_objects(index, request):
        page = _page_of(view, kind, request, _object_ranges(index, request), is_late)
        return replace(page, reading=Reading.SELECTED)
    after = request.after + b"\x00"
    ranges = [(max(prefix, after), successor(prefix)) for prefix in _prefixes(kind, request)]
    return _page_of(view, kind, request, ranges, is_late)


def _selects_objects(index: ObjectIndex, request: ReadRows) -> bool:
    """Whether to read state through the index of objects.

    This is decided for the first page. Requests for later pages carry that decision.
    """
    is_asked = request.reading is Reading.SELECTED and request.table == sql.STATE.name
    if not (is_asked and index.is_complete):
        return False
    beyond_few = islice(index.find(request.service, ""), FEW_OBJECTS, None)
    return bool(request.after or request.key_prefix) or not any(beyond_few)


def _object_ranges(index: ObjectIndex, request: ReadRows) -> Iterator[tuple[bytes, bytes]]:
    first = owner_prefix_in(request.after)
    for owner in index.find(request.service, request.key_prefix, first):
        yield request.after + b"\x00" if owner == first else owner, successor(owner)


def _page_of(
    view: PartitionView,
    kind: _TableLayout,
    request: ReadRows,
    ranges: Iterable[tuple[bytes, bytes]],
    is_late: Callable[[], bool],
) -> Rows:
    wanted = _columns(kind.table, request)
    rows: list[list[Any]] = []
    size, examined, rows_max = 0, 0, min(request.rows_max, PAGE_ROWS_MAX)
    row_bytes_max, before = request.row_bytes_max or sys.maxsize, request.after
    for found in _candidates(view, kind, ranges, wanted):
        for key, value in found:
            if (row_bytes := _row_bytes(view, kind, value, wanted)) > row_bytes_max:
                return Rows(rows, before, large_row_bytes=row_bytes)
            examined += 1
            size += len(value)
            values = _values(view, kind, key, value, wanted)
            if values is not None and _is_wanted(kind.table, values, request):
                rows.append(kind.table.row(values, request.columns))
                size += sum(len(v) for v in values.values() if isinstance(v, _SIZED))
            before = key
            if len(rows) >= rows_max or examined >= EXAMINED_MAX or size >= PAGE_BYTES_MAX:
                return Rows(rows, key)
        if is_late():
            return Rows(rows, found[-1][0])
    return Rows(rows, None)


def _row_bytes(view: PartitionView, kind: _TableLayout, row: bytes, wanted: Wanted) -> int:
    """How much has to be read for a row."""
    large = None if wanted.isdisjoint(kind.contents) else large_value_in(view.store, row)
    return len(row) + (0 if large is None else large.size_bytes)


async def write_large_texts(page: Rows) -> None:
    """Fill the large cells, and let the loop take turns meanwhile. Raises RpcFailure."""
    for row in page.rows:
        for column, value in enumerate(row):
            if isinstance(value, LargeText | LargeCell):
                row[column] = await run_steps(value.steps())


def _values(
    view: PartitionView, kind: _TableLayout, key: bytes, raw: bytes, wanted: Wanted
) -> Values | None:
    """The values of a stored row, or of the invocation to which it refers."""
    if not key.startswith(SCOPED_KEY):
        return kind.values(view, key, raw, wanted)
    key = INVOCATION + key[-RAW_ID_BYTES:]
    record = view.store.get(key)
    assert record is not None, "a scoped key is removed together with its invocation"
    return kind.values(view, key, record, wanted)


def _candidates(
    view: PartitionView, kind: _TableLayout, ranges: Iterable[tuple[bytes, bytes]], wanted: Wanted
) -> Iterator[list[tuple[bytes, bytes]]]:
    keys_only = bool(kind.in_key) and wanted <= kind.in_key
    for start, end in ranges:
        if start < end:
            yield from _scanned(view, start, end, keys_only=keys_only)


def _scanned(
    view: PartitionView, start: bytes, end: bytes, *, keys_only: bool
) -> Iterator[list[tuple[bytes, bytes]]]:
    """Scan rows in portions of growing size.

    The first portions are small, because a store reads large values even to return only their keys.
    """
    rows_max = FIRST_SCAN_ROWS
    while found := view.store.scan_some(
        start, end, rows_max=rows_max, bytes_max=SCAN_BYTES_MAX, keys_only=keys_only
    ):
        yield found
        start = found[-1][0] + b"\x00"
        rows_max = min(rows_max * 2, SCAN_ROWS_MAX)


def _columns(table: SqlTable, request: ReadRows) -> Wanted:
    """The columns that the query reads, and those that its filters need."""
    if request.columns is None:
        return frozenset(table.names)
    located = {
        table.id_column: request.invocation,
        table.service_column: request.service,
        table.key_column: request.key,
        "status": request.statuses,
    }
    return frozenset(request.columns).union(
        column for column, value in located.items() if column is not None and value is not None
    )


def _prefixes(kind: _TableLayout, request: ReadRows) -> list[bytes]:
    """The key prefixes of the requested rows, in order."""
    service, key, scope = request.service, request.key, request.scope
    if kind.by_invocation and request.invocation is not None:
        return [kind.prefix + request.invocation]
    of_scope = b"" if scope is None else partition_key_of_scope(scope).to_bytes(8, "big")
    if key is None or kind.table.key_column is None:
        return [kind.prefix + of_scope if kind.by_invocation else kind.prefix]
    if kind.by_invocation:
        return [kind.prefix + key_hash(key), SCOPED_KEY + key_hash(key) + of_scope]
    if service is None:
        return [kind.prefix + key_hash(key)]
    if scope is None:
        return [service_prefix(kind.prefix, partition_key_of_key(key), service)]
    owner = StateOwner(partition_key_of_scope(scope), service, key, scope)
    return [owner_prefix(kind.prefix, owner)]


def _is_wanted(table: SqlTable, values: Values, request: ReadRows) -> bool:
    invocation = None if request.invocation is None else id_text(request.invocation)
    return (
        _fits(values, table.id_column, invocation)
        and _fits(values, table.service_column, request.service)
        and _fits(values, table.key_column, request.key)
    )


def _fits(values: Values, column: str | None, wanted: str | None) -> bool:
    return wanted is None or column is None or values.get(column) == wanted


# ---------------------------------------------------------------- journals


_IN_KEY_OF_ENTRY: Final = frozenset(["partition_key", "id", "index", "version", "completed"])
_CONTENTS_OF_ENTRY: Final = frozenset(["raw", "entry_json"])
_SMALL_IN_ENTRY: Final = _IN_KEY_OF_ENTRY | {"raw_length", "appended_at"}
_UNDESCRIBED: Final = _SMALL_IN_ENTRY | {"raw"}
"""Columns for which the content of an entry need not be decoded."""


def _journal(view: PartitionView, key: bytes, raw: bytes, wanted: Wanted) -> Values:
    invocation, index = split_entry_key(key)
    values: dict[str, Any] = {
        "partition_key": partition_key_of_id(invocation),
        "id": id_text(invocation),
        "index": index,
        "version": 2,
    }
    if wanted <= _IN_KEY_OF_ENTRY:
        return values
    values["appended_at"], values["raw_length"] = time_and_size(key, raw)
    is_large = large_value_in(view.store, raw) is not None
    if wanted <= _SMALL_IN_ENTRY and not is_large:
        return values
    entry = decode_entry(key, raw)[1].entry
    payload: bytes | LargeCell = entry.payload
    if is_large:
        payload = LargeCell(view.store, with_values(payload, partial(large_value_in, view.store)))
    values["raw_length"] = len(payload)
    values["raw"] = payload if "raw" in wanted else None
    if wanted <= _UNDESCRIBED:
        return values
    called = _called(view, invocation, entry)
    if isinstance(payload, LargeCell) and "entry_json" in wanted:
        entry = Entry(entry.kind, b"".join(payload.pieces()))
    text = describe(entry, called)
    values |= {
        "entry_type": text.type,
        "name": text.name,
        "entry_json": text.json if "entry_json" in wanted else None,
        "entry_lite_json": text.lite_json if "entry_lite_json" in wanted else None,
        "sleep_wakeup_at": text.wake_up_ms,
        "promise_name": text.promise,
    }
    if not wanted.isdisjoint(("value_start", "value_length")) and (value := text.value) is not None:
        values |= _start_of(view, value)
    if text.call is not None:
        target = (text.call.service, text.call.key, text.call.handler)
        values["invoked_target"] = "/".join(part for part in target if part)
        callee = called.invocation
        values["invoked_id"] = None if callee is None else id_text(callee)
    return values


def _start_of(view: PartitionView, value: bytes) -> Values:
    """The columns `value_start` and `value_length`. Of a large value, only one piece is read."""
    large = large_value_in(view.store, value)
    start = value if large is None else read_piece(view.store, large.reference, 0)
    return {
        "value_start": start[: sql.VALUE_START_BYTES_MAX],
        "value_length": len(value) if large is None else large.size_bytes,
    }


def _called(view: PartitionView, invocation: RawInvocationId, entry: Entry) -> CalleeInfo:
    """Find the callee of a journal entry.

    The callee's id is in the notification that follows the call. The journal lacks the kind of the
    callee's handler, so that comes from the current schema.
    """
    call = call_of(entry)
    if call is None:
        return CalleeInfo()
    index = read_notification(view.store, invocation, CompletionId(call.id_completion))
    notification = None if index is None else read_entry(view.store, invocation, index)
    callee = None if notification is None else journal_codec.invocation_id(notification)
    schema, defaults = view.services.schema.value, view.services.defaults.value
    handler = schema.accepted_handler(call.service, call.handler, defaults)
    return CalleeInfo(
        None if callee is None else RawInvocationId(callee),
        None if handler is None else handler.kind,
        None if handler is None else handler.retention(),
    )


def _event(_view: PartitionView, key: bytes, raw: bytes, _: Wanted) -> Values:
    invocation = RawInvocationId(key[KIND_BYTES : KIND_BYTES + RAW_ID_BYTES])
    event = decode_event(invocation, raw)
    return {
        "partition_key": partition_key_of_id(invocation),
        "id": id_text(invocation),
        "after_journal_entry_index": event.after_index,
        "appended_at": event.at_ms,
        "event_type": event.kind,
        "event_json": event.content,
        "failure_count": None if event.counts is None else event.counts.in_step,
    }


# ---------------------------------------------------------------- objects and workflows


_CONTENTS_OF_STATE: Final = frozenset(["value", "value_utf8"])
_CONTENTS_OF_PROMISE: Final = frozenset(
    ["completion_success_value", "completion_success_value_utf8"]
)
_IN_KEY_OF_STATE: Final = frozenset(
    ["partition_key", "scope", "service_name", "service_key", "key", "key_length"]
)


def _state(view: PartitionView, key: bytes, raw: bytes, wanted: Wanted) -> Values:
    owner, position = owner_in(key)
    name = key[position:].decode()
    return {
        **_owned(owner),
        "key": name,
        "key_length": len(name.encode()),
        "value_utf8": cell_of(view.store, raw, as_text=True) if "value_utf8" in wanted else None,
        "value": cell_of(view.store, raw) if "value" in wanted else None,
        "value_length": size_of(view.store, raw),
    }


def _inbox(view: PartitionView, key: bytes, raw: bytes, _: Wanted) -> Values:
    waiting = decode_waiting(key, raw)
    owner, number, invocation = waiting.owner, waiting.number, waiting.invocation
    if invocation is None:
        identity = state_patch_id(owner.partition_key, number)
        created_at_ms = read_patch(view.store, owner, number).queued_at_ms
    else:
        identity = id_text(invocation)
        record = read_invocation(view.store, invocation)
        created_at_ms = None if record is None else record.created_at_ms
    return {
        **_owned(owner),
        "id": identity,
        "sequence_number": number,
        "created_at": created_at_ms,
    }


def _lock(_view: PartitionView, key: bytes, raw: bytes, _: Wanted) -> Values:
    owner, _end = owner_in(key)
    return {**_owned(owner), "invocation_id": id_text(RawInvocationId(raw))}


def _promise(view: PartitionView, key: bytes, raw: bytes, wanted: Wanted) -> Values:
    owner, position = owner_in(key)
    promise = decode_promise(raw)
    values: dict[str, Any] = {
        **_owned(owner),
        "key": key[position:].decode(),
        "completed": promise.outcome is not None,
    }
    match promise.outcome:
        case Success(value):
            if "completion_success_value" in wanted:
                values["completion_success_value"] = cell_of(view.store, value)
            if "completion_success_value_utf8" in wanted:
                values["completion_success_value_utf8"] = cell_of(view.store, value, as_text=True)
        case Failure(code, message):
            values["completion_failure"] = failure_text(code, message)
        case None:
            pass
    return values


def _owned(owner: StateOwner) -> Values:
    return {
        "partition_key": owner.partition_key,
        "scope": owner.scope,
        "service_name": owner.service,
        "service_key": owner.key,
    }


_KINDS: Final = {
    kind.table.name: kind
    for kind in (
        _TableLayout(sql.SYS_INVOCATION, INVOCATION, True, invocation_values),
        _TableLayout(sql.SYS_INVOCATION_STATUS, INVOCATION, True, status_values),
        _TableLayout(sql.SYS_INVOCATION_STATE, RUNNING, True, state_values),
        _TableLayout(sql.SYS_JOURNAL, ENTRY, True, _journal, _IN_KEY_OF_ENTRY, _CONTENTS_OF_ENTRY),
        _TableLayout(sql.SYS_JOURNAL_EVENTS, EVENT, True, _event),
        _TableLayout(sql.STATE, STATE, False, _state, _IN_KEY_OF_STATE, _CONTENTS_OF_STATE),
        _TableLayout(sql.SYS_INBOX, INBOX, False, _inbox),
        _TableLayout(sql.SYS_KEYED_SERVICE_STATUS, LOCK, False, _lock),
        _TableLayout(sql.SYS_PROMISE, PROMISE, False, _promise, contents=_CONTENTS_OF_PROMISE),
        _TableLayout(sql.SYS_VQUEUES, INVOCATION, True, flow_rows.entry_values),
        _TableLayout(sql.SYS_VQUEUE_ENTRY_STATUS, INVOCATION, True, flow_rows.entry_values),
        _TableLayout(sql.SYS_VQUEUE_META, QUEUE, True, flow_rows.queue_values),
        _TableLayout(sql.SYS_SCHEDULER, QUEUE, True, flow_rows.scheduler_values),
        _TableLayout(sql.SYS_USER_LIMITS, COUNTER, True, flow_rows.counter_values),
        _TableLayout(sql.SYS_LOCKS, LOCK, False, flow_rows.lock_values),
    )
}
assert _KINDS.keys() == sql.PARTITION_TABLES.keys(), "a table without rows"
TABLES_WITH_VALUES: Final = frozenset(name for name, kind in _KINDS.items() if kind.contents)
"""The tables whose pages need `write_large_texts`."""
