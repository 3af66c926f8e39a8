"""Rows of journals: the entries, where each notification is, and events beside them."""

from __future__ import annotations

import struct
from collections.abc import Iterator, Mapping, Sequence
from typing import Final

import msgspec

from restate_node.protocol.partition.rows.tables import (
    CorruptTable,
    Mutation,
    TableReader,
    rows_between,
    rows_of,
)
from restate_node.types.execution.attempts import FailureCounts
from restate_node.types.execution.invocations import (
    RAW_ID_BYTES,
    Invocation,
    RawInvocationId,
    id_text,
)
from restate_node.types.execution.journal import (
    CANCEL_SIGNAL,
    CompletionId,
    Entry,
    NotificationId,
    SignalIndex,
)
from restate_node.types.texts.decoding import UNDECODABLE

ENTRY: Final = b"jn"
NOTIFICATION: Final = b"jx"
EVENT: Final = b"je"
POINT_READS_MAX: Final = 4

_INDEX: Final = struct.Struct(">I")
_ENTRY_KEY: Final = struct.Struct(f">{len(ENTRY)}x{RAW_ID_BYTES}sI")
_HEAD: Final = struct.Struct(">HQ")
HEAD_BYTES: Final = _HEAD.size
"""What the row of an entry has before its payload."""
_COMPLETION, _SIGNAL_INDEX, _SIGNAL_NAME = b"\x00", b"\x01", b"\x02"
_PASSED_EVENT: Final = b"\x03"
_STOP: Final = b"\x04"


class JournalRow(msgspec.Struct, frozen=True, gc=False):
    """A journal entry, with its index and the time when it was added."""

    index: int
    entry: Entry
    at_ms: int


class EventRecord(msgspec.Struct, frozen=True, array_like=True):
    """A journal event that happened after the entry `after_index`. Its content is JSON."""

    after_index: int
    at_ms: int
    kind: str
    content: str


class CountedEvent(EventRecord, frozen=True):
    """An event with the counts of failed attempts.

    Since format 4: a class of its own, so that other rows stay as they are.
    """

    counts: FailureCounts | None = None


class CancellingStop(msgspec.Struct, frozen=True, array_like=True):
    """The stop that has cancelled an invocation (`invocations.reservations`). Since format 13."""

    stop: int
    run: int
    """The invocation's run at that time."""


_encode = msgspec.msgpack.Encoder().encode
_event_decoder = msgspec.msgpack.Decoder(CountedEvent)


def write_entry(invocation: RawInvocationId, index: int, entry: Entry, at_ms: int) -> Mutation:
    """Write a journal entry at its index."""
    return Mutation(_entry_key(invocation, index), _HEAD.pack(entry.kind, at_ms) + entry.payload)


def read_entry(tables: TableReader, invocation: RawInvocationId, index: int) -> Entry | None:
    """One entry; None when the journal is shorter, or forgotten."""
    raw = tables.get(_entry_key(invocation, index))
    return None if raw is None else _row(invocation, index, raw).entry


def read_row(tables: TableReader, invocation: RawInvocationId, index: int) -> JournalRow | None:
    """As `read_entry`, with the time of the entry."""
    raw = tables.get(_entry_key(invocation, index))
    return None if raw is None else _row(invocation, index, raw)


def peek_entry(
    tables: TableReader, invocation: RawInvocationId, index: int, bytes_max: int
) -> bytes:
    """The first bytes of an entry's payload. Empty if there is none."""
    raw = tables.get(_entry_key(invocation, index)) or b""
    return raw[_HEAD.size : _HEAD.size + bytes_max]


def journal_of(tables: TableReader, invocation: RawInvocationId) -> Iterator[JournalRow]:
    """All entries, in order."""
    for key, value in rows_of(tables, ENTRY + invocation):
        yield decode_entry(key, value)[1]


def entry_range(invocation: RawInvocationId, start: int, end: int) -> tuple[bytes, bytes]:
    """The range of keys that has the journal entries `[start, end)`."""
    return _entry_key(invocation, start), _entry_key(invocation, end)


def read_journal(
    tables: TableReader, invocation: RawInvocationId, length: int, start: int = 0
) -> list[Entry]:
    """Read the journal entries `[start, length)`.

    A few entries are read one by one, because a scan costs as much as several such reads, and most
    journals are short.
    """
    if length - start <= POINT_READS_MAX:
        found = (read_entry(tables, invocation, index) for index in range(start, length))
        return [entry for entry in found if entry is not None]
    rows = rows_between(tables, *entry_range(invocation, start, length))
    return [decode_entry(key, value)[1].entry for key, value in rows]


def write_notification(
    invocation: RawInvocationId, identity: NotificationId, index: int | None
) -> Mutation:
    """Store the journal index of a notification.

    If it has come more than once, the last index counts.
    """
    value = None if index is None else _INDEX.pack(index)
    return Mutation(NOTIFICATION + invocation + _identity(identity), value)


def read_notification(
    tables: TableReader, invocation: RawInvocationId, identity: NotificationId
) -> int | None:
    """The index of a notification; None when it has not come."""
    raw = tables.get(NOTIFICATION + invocation + _identity(identity))
    return None if raw is None else _INDEX.unpack(raw)[0]


def renumbered_notifications(
    tables: TableReader, invocation: RawInvocationId, new_indexes: Mapping[int, int]
) -> list[Mutation]:
    """The rows of those notifications that have a new index, with that index."""
    prefix = NOTIFICATION + invocation
    rows = rows_between(tables, prefix, prefix + _PASSED_EVENT)
    indexes = ((key, new_indexes.get(_INDEX.unpack(raw)[0])) for key, raw in rows)
    return [Mutation(key, _INDEX.pack(index)) for key, index in indexes if index is not None]


def has_cancel_signal(tables: TableReader, invocation: RawInvocationId) -> bool:
    """Whether the journal has a cancellation."""
    return read_notification(tables, invocation, SignalIndex(CANCEL_SIGNAL)) is not None


def write_passed_event(invocation: RawInvocationId, event: Invocation) -> Mutation:
    """Store the hook event of the invocation's last failed callee. Since format 5.

    The row is stored among the invocation's notifications, and is deleted with them.
    """
    return Mutation(NOTIFICATION + invocation + _PASSED_EVENT, _encode(event))


def read_passed_event(tables: TableReader, invocation: RawInvocationId) -> Invocation | None:
    """Read the hook event that `write_passed_event` has stored for this invocation, or None.

    Raises CorruptTable.
    """
    raw = tables.get(NOTIFICATION + invocation + _PASSED_EVENT)
    try:
        return None if raw is None else msgspec.msgpack.decode(raw, type=Invocation)
    except UNDECODABLE as error:
        raise CorruptTable(f"the event kept for {id_text(invocation)}: {error}") from None


def write_stop(invocation: RawInvocationId, cancelled: CancellingStop) -> Mutation:
    """Store which stop has cancelled an invocation. The row is deleted with its notifications."""
    return Mutation(NOTIFICATION + invocation + _STOP, _encode(cancelled))


def read_stop(tables: TableReader, invocation: RawInvocationId) -> CancellingStop | None:
    """The last stop that has cancelled the invocation, if any. Raises CorruptTable."""
    raw = tables.get(NOTIFICATION + invocation + _STOP)
    try:
        return None if raw is None else msgspec.msgpack.decode(raw, type=CancellingStop)
    except UNDECODABLE as error:
        raise CorruptTable(f"the stop of {id_text(invocation)}: {error}") from None


def write_event(invocation: RawInvocationId, number: int, event: EventRecord) -> Mutation:
    """Add an event."""
    return Mutation(EVENT + invocation + _INDEX.pack(number), _encode(event))


def read_event(
    tables: TableReader, invocation: RawInvocationId, number: int
) -> CountedEvent | None:
    """One event; None when there were fewer, or they are forgotten."""
    raw = tables.get(EVENT + invocation + _INDEX.pack(number))
    return None if raw is None else decode_event(invocation, raw)


def events_of(tables: TableReader, invocation: RawInvocationId) -> Iterator[CountedEvent]:
    """All events, in order."""
    for _, value in rows_of(tables, EVENT + invocation):
        yield decode_event(invocation, value)


def decode_event(invocation: RawInvocationId, raw: bytes) -> CountedEvent:
    """Decode a row. Raises CorruptTable."""
    try:
        return _event_decoder.decode(raw)
    except UNDECODABLE as error:
        raise CorruptTable(f"malformed event of {id_text(invocation)}: {error}") from None


def without_entries(invocation: RawInvocationId, length: int) -> list[Mutation]:
    """Delete the entries of a journal of that length."""
    return [Mutation(_entry_key(invocation, index), None) for index in range(length)]


def decode_entry(key: bytes, value: bytes) -> tuple[RawInvocationId, JournalRow]:
    """Decode a row from a scan. Raises CorruptTable."""
    [(invocation, index)] = split_entry_keys([key])
    return invocation, _row(invocation, index, value)


def split_entry_keys(keys: Sequence[bytes]) -> list[tuple[RawInvocationId, int]]:
    """The invocation and the index in each key of an entry. Raises CorruptTable."""
    try:
        return list(map(_ENTRY_KEY.unpack, keys))
    except struct.error:
        key = next(key for key in keys if len(key) != _ENTRY_KEY.size)
        raise CorruptTable(f"malformed key {key.hex()} of a journal entry") from None


def entry_heads(keys: Sequence[bytes], values: Sequence[bytes]) -> list[tuple[int, int]]:
    """The kind of each entry, and when it was added. Raises CorruptTable."""
    try:
        return list(map(_HEAD.unpack_from, values))
    except struct.error:
        _, key = min(zip(map(len, values), keys, strict=True))
        raise _malformed(*split_entry_keys([key])[0]) from None


def _row(invocation: RawInvocationId, index: int, raw: bytes) -> JournalRow:
    try:
        kind, at_ms = _HEAD.unpack_from(raw)
    except struct.error:
        raise _malformed(invocation, index) from None
    return JournalRow(index, Entry(kind, raw[_HEAD.size :]), at_ms)


def _malformed(invocation: RawInvocationId, index: int) -> CorruptTable:
    return CorruptTable(f"malformed entry {index} of {id_text(invocation)}")


def _entry_key(invocation: RawInvocationId, index: int) -> bytes:
    return ENTRY + invocation + _INDEX.pack(index)


def _identity(identity: NotificationId) -> bytes:
    if isinstance(identity, CompletionId):
        return _COMPLETION + _INDEX.pack(identity.number)
    if isinstance(identity, SignalIndex):
        return _SIGNAL_INDEX + _INDEX.pack(identity.number)
    return _SIGNAL_NAME + identity.name.encode()
