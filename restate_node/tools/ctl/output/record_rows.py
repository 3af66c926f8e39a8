"""The records of a log, as JSON and as one line each.

    stretch ─▶ records ─▶ decoded ─▶ document ─▶ line

A command is shown field by field, so a new one needs no code here. Bytes count as a payload unless
their field is known to hold an id. Without `with_payloads`, a payload is only its size, and headers
and the metadata of failures are only their number. Headers with credentials are never shown.

Keys and the messages of failures are always shown. A value above 1 MiB appears as `piece` records,
and then a record with `in_pieces`.
"""

from __future__ import annotations

import base64
import json
import re
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import asdict, dataclass
from datetime import datetime
from enum import Enum
from typing import Any, Final, TypeAlias, cast

import msgspec

from restate_node.runtime.terminal import visible
from restate_node.tools.ctl.output.times import TimeFormat, TimeStyle, iso8601
from restate_node.types.execution.invocations import (
    RAW_ID_BYTES,
    CappedRetention,
    NestedCaller,
    RawInvocationId,
    id_text,
)
from restate_node.types.execution.journal import Entry
from restate_node.types.execution.large_values import MARK, REFERENCE_BYTES, Piece
from restate_node.types.execution.progress import JournalEvent, ProposedEntry
from restate_node.types.execution.rules import queue_id_text
from restate_node.types.execution.schedules import unix_ms_of
from restate_node.types.execution.targets import Target
from restate_node.types.execution.timers import TIMER_HEAD, TimerKind
from restate_node.types.ids import GenerationalNodeId
from restate_node.types.log.records import MalformedBatch, iterate
from restate_node.types.partitions import KeyRange
from restate_node.types.texts.sizes import size_text
from restate_node.types.wal import UndecodableRecord
from restate_node.wire.journal_rendering import CalleeInfo, describe, headers_of, shown_headers
from restate_node.wire.pb.operator_pb2 import LogStretch
from restate_node.wire.wal import decode_record, format_of_record

Document: TypeAlias = dict[str, Any]

TEXT_CHARACTERS_MAX: Final = 200
ITEMS_MAX: Final = 20
"""The most items of a list that a line shows, as `TEXT_CHARACTERS_MAX` bounds each text. JSON has
all."""

_INVOCATION_IDS: Final = frozenset(
    ["id", "invocation", "waiter", "new_invocation", "restarted_from", "callee", "outermost"]
)
_OTHER_IDS: Final = frozenset(["ticket", "producer"])
_ONLY_IN_JSON: Final = re.compile(
    "ticket|.*_seed|created_at_ms|retention|trace|key_range|ty|error_stacktrace|.*_id_completion_id"
)
_TIMERS_OF_OTHERS: Final = (
    TimerKind.FORGET_VALUE,
    TimerKind.SCHEDULE,
    TimerKind.ADMIT,
    TimerKind.RELEASE,
)
_TIME_MS_MAX: Final = 253_402_300_800_000
"""The year 10000, where Python's dates end."""
_TIME_WIDTHS: Final = {TimeFormat.HUMAN: 14, TimeFormat.ISO8601: 29, TimeFormat.RFC2822: 31}


class Payload(dict[str, Any]):
    """A payload in a record.

    `bytes` is its size; `text` or `base64` has the content, if that was requested.
    """


@dataclass(frozen=True, slots=True)
class RecordFormatter:
    """Makes the documents of records."""

    with_payloads: bool

    def of(self, stretch: LogStretch) -> Iterator[Document]:
        """Convert a stretch of a log to JSON documents: one for each record, or one for a gap."""
        head = {"lsn": stretch.first_lsn, "at": None}
        if stretch.is_trimmed:
            yield head | {"type": "trim-gap", "last_lsn": stretch.last_lsn}
        elif stretch.omitted_bytes:
            reason = "the record is too large to fetch"
            yield head | {"type": "unreadable", "bytes": stretch.omitted_bytes, "reason": reason}
        lsn = stretch.first_lsn
        try:
            for record in iterate(stretch.body):
                yield {"lsn": lsn, **self._record(record), "bytes": len(record)}
                lsn += 1
        except MalformedBatch as error:
            reason = f"the batch is damaged up to LSN {stretch.last_lsn}: {error}"
            size_bytes = len(stretch.body)
            yield head | {"lsn": lsn, "type": "unreadable", "bytes": size_bytes, "reason": reason}

    def _record(self, record: memoryview) -> Document:
        decoded = decode_record(record)
        if isinstance(decoded, UndecodableRecord):
            raw = {"record": self._payload(bytes(record))} if self.with_payloads else {}
            return {"at": None, "type": "unreadable", "reason": decoded.reason, **raw}
        return {
            "at": iso8601(decoded.at_ms) if 0 < decoded.at_ms < _TIME_MS_MAX else None,
            "type": decoded.command.__struct_config__.tag,
            "format": format_of_record(record),
            "partition_key": decoded.partition_key,
            "writer": self._value("dedup", decoded.dedup),
            "command": self._fields(decoded.command),
        }

    def _fields(self, struct: msgspec.Struct) -> Document:
        """The fields of a struct, except those that are absent or empty."""
        fields = msgspec.structs.asdict(struct).items()
        return {name: self._value(name, value) for name, value in fields if value not in (None, ())}

    def _value(self, name: str, value: Any) -> Any:
        match value:
            case bytes():
                return self._bytes(name, value)
            case Enum():
                return value.name.lower()
            case GenerationalNodeId():
                return str(value)
            case KeyRange() | CappedRetention():
                return msgspec.to_builtins(value)
            case Piece(reference, number, content):
                return {"of": _reference(reference), "number": number} | self._content(content)
            case NestedCaller():
                return {name: self._value(name, field) for name, field in asdict(value).items()}
            case msgspec.Struct():
                return self._struct(value)
            case tuple() | list():
                return self._items(name, cast("Sequence[Any]", value))
            case dict() if name == "open":  # the commands of a retry, by their entry
                commands = cast("Mapping[int, Any]", value).items()
                return [{"entry": entry, "call": self._value("", call)} for entry, call in commands]
            case dict() if name == "promises":
                outcomes = cast("Mapping[str, Any]", value).items()
                return [{"key": key, "outcome": self._value("", one)} for key, one in outcomes]
            case dict():  # the state of a key, whose names must not count as those of fields
                state = cast("Mapping[str, bytes]", value)
                return [{"key": key} | self._content(content) for key, content in state.items()]
            case _:
                return value

    def _items(self, name: str, items: Sequence[Any]) -> Any:
        if name in ("headers", "metadata") and not self.with_payloads:
            return len(items)
        return (
            shown_headers(items) if name == "headers" else [self._value("", one) for one in items]
        )

    def _struct(self, struct: msgspec.Struct) -> Any:
        match struct:
            case Target():
                return {"scope": struct.scope, "name": str(struct)} if struct.scope else str(struct)
            case Entry() | ProposedEntry():
                return self._entry(struct)
            case JournalEvent(kind, content):
                with suppress(msgspec.DecodeError):
                    return {"type": kind, **msgspec.json.decode(content, type=dict[str, Any])}
                return {"type": kind, "content": content}
            case _:
                tag = struct.__struct_config__.tag
                name = (
                    tag
                    if isinstance(tag, str)
                    else re.sub(r"\B(?=[A-Z])", "-", type(struct).__name__).lower()
                )
                return (
                    self._fields(struct) if tag is None else {"type": name} | self._fields(struct)
                )

    def _bytes(self, name: str, value: bytes) -> Any:
        if len(value) == RAW_ID_BYTES and name in _INVOCATION_IDS:
            return id_text(RawInvocationId(value))
        if len(value) == RAW_ID_BYTES and name == "queue":
            return queue_id_text(value)
        if name == "timer":
            return _timer(value)
        return value.hex() if name in _OTHER_IDS else self._payload(value)

    def _entry(self, proposed: Entry | ProposedEntry) -> Document:
        entry = Entry(proposed.kind, proposed.payload)
        callee = proposed.callee if isinstance(proposed, ProposedEntry) else None
        text = describe(
            entry, CalleeInfo(callee.invocation, callee.kind) if callee else CalleeInfo()
        )
        lite = text.lite_content
        fields: Document = next(iter(lite["Command"].values())) if "Command" in lite else lite
        if "Notification" in lite:
            fields = {**lite["Notification"]["id"], "result": lite["Notification"]["result"]}
        if text.call is not None:
            names = (text.call.service, text.call.key, text.call.handler)
            fields = fields | {"invocation_target": "/".join(filter(None, names))}
        if (value := text.value) is not None:
            is_failure = fields.get("result") == "Failure"
            fields = fields | ({"message": value.decode()} if is_failure else self._content(value))
        if headers := headers_of(text):
            fields = fields | {"headers": headers if self.with_payloads else len(headers)}
        return {"type": text.type} | fields

    def _content(self, value: bytes) -> Document:
        return {"value": self._payload(value)}

    def _payload(self, value: bytes) -> Document:
        if len(value) == REFERENCE_BYTES and value.startswith(MARK):
            return {"in_pieces": _reference(value)}
        if not self.with_payloads:
            return Payload(bytes=len(value))
        try:
            return Payload(bytes=len(value), text=value.decode())
        except UnicodeDecodeError:
            return Payload(bytes=len(value), base64=base64.b64encode(value).decode())


def _reference(reference: bytes) -> str:
    return reference.removeprefix(MARK).hex()


def _timer(key: bytes) -> Document | str:
    start, stop = TIMER_HEAD.size, TIMER_HEAD.size + RAW_ID_BYTES
    if len(key) < stop or key[start - 1] not in tuple(TimerKind):
        return key.hex()
    at_ms, number = TIMER_HEAD.unpack_from(key)
    kind, invocation = TimerKind(number), RawInvocationId(key[start:stop])
    owner = {} if kind in _TIMERS_OF_OTHERS else {"invocation": id_text(invocation)}
    return {"type": kind.name.lower(), **owner, "due_at_ms": at_ms}


# ---------------------------------------------------------------- lines


def title_line(style: TimeFormat) -> str:
    """The column titles that are printed above the records."""
    return _columns("LSN", "WRITTEN", "TYPE", "DETAILS", style)


def record_line(document: Document, times: TimeStyle) -> str:
    """Format a record's document as one line, with terminal control characters escaped."""
    lsn, kind, at = document["lsn"], document["type"], document["at"]
    if kind == "trim-gap":
        details = f"the records {lsn} to {document['last_lsn']} were trimmed"
    elif kind == "unreadable":
        details = f"{document['reason']} ({size_text(document['bytes'])})"
        details += f" {_text(document['record'])}" if "record" in document else ""
    else:
        command = document["command"]
        details = _pairs(command["invocation"] if kind == "invoke" else command)
    written = times.moment(unix_ms_of(datetime.fromisoformat(at))) if at else "-"
    return visible(_columns(str(lsn), written, kind, details, times.format))


def _columns(lsn: str, written: str, kind: str, details: str, style: TimeFormat) -> str:
    """Format one line. The widths are fixed, because lines are printed as they come."""
    return f"{lsn:<8}  {written:<{_TIME_WIDTHS[style]}}  {kind:<15}  {details}".rstrip()


def _pairs(fields: Mapping[str, Any]) -> str:
    return " ".join(
        value if name == "type" else f"{name}={_text(value)}"
        for name, value in fields.items()
        if not _ONLY_IN_JSON.fullmatch(name) and not _is_usual(name, value)
    )


def _is_usual(name: str, value: object) -> bool:
    return value is None or (name, value) in (("pieces", 0), ("copy_entries", 0))


def _text(value: Any) -> str:
    match value:
        case Payload() if "text" in value:
            return _cut(value["text"], f"'{value['text'][:TEXT_CHARACTERS_MAX]}'", value["bytes"])
        case Payload() if "base64" in value:
            content = value["base64"]
            return _cut(content, f"base64:{content[:TEXT_CHARACTERS_MAX]}", value["bytes"])
        case Payload():
            return f"<{size_text(value['bytes'])}>"
        case dict():
            return f"({_pairs(cast('Document', value))})"
        case list():
            items = cast("list[Any]", value)
            more = [f"and {len(items) - ITEMS_MAX} more"] if len(items) > ITEMS_MAX else []
            return f"[{', '.join([*map(_text, items[:ITEMS_MAX]), *more])}]"
        case str():
            start = value[:TEXT_CHARACTERS_MAX]
            is_word = start.split() == [start] and '"' not in start
            return _cut(value, start if is_word else json.dumps(start, ensure_ascii=False))
        case _:
            return json.dumps(value)


def _cut(whole: str, shown: str, size_bytes: int | None = None) -> str:
    if len(whole) <= TEXT_CHARACTERS_MAX:
        return shown
    return f"{shown}…" if size_bytes is None else f"{shown}…<{size_text(size_bytes)}>"
