"""The columns of `sys_journal` and `sys_journal_events`.

The type and the time of an entry are stored before its message, so they need no decoding.
"""

from __future__ import annotations

from functools import partial
from operator import itemgetter
from typing import Final

from restate_node.protocol.partition.rows.journal_table import (
    ENTRY,
    EVENT,
    HEAD_BYTES,
    decode_entry,
    decode_event,
    entry_heads,
    read_entry,
    read_notification,
    split_entry_keys,
)
from restate_node.protocol.partition.rows.value_table import large_value_in, read_piece, size_of
from restate_node.roles.worker.queries.fields import (
    ID_COLUMNS,
    INVOCATION_ID,
    KEY,
    VALUE,
    VIEW,
    Columns,
    Field,
    TableLayout,
    combine,
    constant,
)
from restate_node.roles.worker.queries.large_cells import LARGE_VALUE, LargeCell
from restate_node.roles.worker.queries.partition_view import PartitionView
from restate_node.types import introspection as sql
from restate_node.types.execution.invocations import RawInvocationId, id_text
from restate_node.types.execution.journal import CompletionId, Entry
from restate_node.types.execution.journal_commands import Call
from restate_node.types.execution.large_values import LargeValue
from restate_node.wire import journal_codec
from restate_node.wire.journal_rendering import (
    CalleeInfo,
    LargeText,
    RenderedEntry,
    call_of,
    describe,
    entry_type,
)
from restate_node.wire.value_splitter import with_values


def _entry(key: bytes, row: bytes) -> Entry:
    return decode_entry(key, row)[1].entry


def _large_payload(
    view: PartitionView, key: bytes, row: bytes, large: LargeValue | None
) -> LargeCell | None:
    """The message of an entry, if it has a large value."""
    if large is None:
        return None
    parts = with_values(_entry(key, row).payload, partial(large_value_in, view.store))
    return LargeCell(view.store, parts)


def _raw(entry: Entry, large: LargeCell | None) -> bytes | LargeCell:
    return entry.payload if large is None else large


def _raw_length(row: bytes, large: LargeCell | None, _head: object) -> int:
    """The head is an input, so that a row without one fails the query."""
    return len(row) - HEAD_BYTES if large is None else len(large)


def _json(
    rendered: RenderedEntry, entry: Entry, large: LargeCell | None, called: CalleeInfo
) -> str | LargeText:
    if large is None:
        return rendered.json
    return describe(Entry(entry.kind, b"".join(large.pieces())), called).json


def _value_start(view: PartitionView, value: bytes | None) -> bytes | None:
    """Of a large value, only one piece is read."""
    if value is None:
        return None
    large = large_value_in(view.store, value)
    start = value if large is None else read_piece(view.store, large.reference, 0)
    return start[: sql.VALUE_START_BYTES_MAX]


def _value_length(view: PartitionView, value: bytes | None) -> int | None:
    return None if value is None else size_of(view.store, value)


def _called(view: PartitionView, invocation: RawInvocationId, call: Call | None) -> CalleeInfo:
    """Find the callee of a journal entry.

    The callee's id is in the notification that follows the call. The journal lacks the kind of the
    callee's handler, so that comes from the current schema.
    """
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


def _target(call: Call) -> str:
    return "/".join(part for part in (call.service, call.key, call.handler) if part)


_HEAD: Final = Field(entry_heads, KEY, VALUE)
_ENTRY: Final = combine(_entry, KEY, VALUE)
_LARGE_PAYLOAD: Final = combine(_large_payload, VIEW, KEY, VALUE, LARGE_VALUE)
_CALL: Final = _ENTRY.map(call_of)
_CALLED: Final = combine(_called, VIEW, INVOCATION_ID, _CALL)
_RENDERED: Final = combine(describe, _ENTRY, _CALLED)
_RENDERED_VALUE: Final = _RENDERED.map(lambda text: text.value)

_ENTRY_COLUMNS: Final[Columns] = {
    **ID_COLUMNS,
    "index": Field(split_entry_keys, KEY).map(itemgetter(1)),
    "version": constant(2),
    "entry_type": _HEAD.map(itemgetter(0)).map(entry_type),
    "appended_at": _HEAD.map(itemgetter(1)),
    "raw": combine(_raw, _ENTRY, _LARGE_PAYLOAD),
    "raw_length": combine(_raw_length, VALUE, _LARGE_PAYLOAD, _HEAD),
    "invoked_id": _CALLED.map(lambda called: called.invocation).map_present(id_text),
    "invoked_target": _CALL.map_present(_target),
    "name": _RENDERED.map(lambda text: text.name),
    "sleep_wakeup_at": _RENDERED.map(lambda text: text.wake_up_ms),
    "promise_name": _RENDERED.map(lambda text: text.promise),
    "entry_json": combine(_json, _RENDERED, _ENTRY, _LARGE_PAYLOAD, _CALLED),
    "entry_lite_json": _RENDERED.map(lambda text: text.lite_json),
    "value_start": combine(_value_start, VIEW, _RENDERED_VALUE),
    "value_length": combine(_value_length, VIEW, _RENDERED_VALUE),
}

_EVENT: Final = combine(decode_event, INVOCATION_ID, VALUE)
_EVENT_COLUMNS: Final[Columns] = {
    **ID_COLUMNS,
    "after_journal_entry_index": _EVENT.map(lambda event: event.after_index),
    "appended_at": _EVENT.map(lambda event: event.at_ms),
    "event_type": _EVENT.map(lambda event: event.kind),
    "event_json": _EVENT.map(lambda event: event.content),
    "failure_count": _EVENT.map(lambda event: event.counts and event.counts.in_step),
}

LAYOUTS: Final = (
    TableLayout(sql.SYS_JOURNAL, ENTRY, _ENTRY_COLUMNS, contents=frozenset(["raw", "entry_json"])),
    TableLayout(sql.SYS_JOURNAL_EVENTS, EVENT, _EVENT_COLUMNS),
)
