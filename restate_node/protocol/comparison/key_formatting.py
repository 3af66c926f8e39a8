"""The keys of rows as operators read them: `state Counter/k0 total`, `journal inv_1… 00000003`."""

from __future__ import annotations

from contextlib import suppress
from typing import Final

from restate_node.protocol.partition.rows import (
    invocation_table,
    journal_table,
    promise_table,
    queue_table,
    stream_table,
    tables,
)
from restate_node.types.execution.invocations import RAW_ID_BYTES, RawInvocationId, id_text

TEXT_LENGTH_MAX: Final = 200
_OF_OBJECTS: Final = {
    tables.STATE: "state",
    promise_table.PROMISE: "promise",
    queue_table.LOCK: "lock",
    queue_table.INBOX: "inbox",
}
_OF_INVOCATIONS: Final = {
    invocation_table.INVOCATION: "invocation",
    invocation_table.RUNNING: "run",
    journal_table.ENTRY: "journal",
    journal_table.NOTIFICATION: "notification",
    journal_table.EVENT: "event",
    stream_table.STREAM: "stream",
}


def key_text(key: bytes) -> str:
    """Format a row's key for people.

    The key of a row that belongs to no object or invocation is shown as its kind, followed by the
    rest in hexadecimal.
    """
    return " ".join(filter(None, _words(key)))[:TEXT_LENGTH_MAX]


def _words(key: bytes) -> tuple[str, ...]:
    kind, rest = key[: tables.KIND_BYTES], key[tables.KIND_BYTES :]
    if kind in _OF_INVOCATIONS and len(rest) >= RAW_ID_BYTES:
        invocation = id_text(RawInvocationId(rest[:RAW_ID_BYTES]))
        return _OF_INVOCATIONS[kind], invocation, rest[RAW_ID_BYTES:].hex()
    if kind in _OF_OBJECTS:
        with suppress(tables.CorruptTable):
            owner, end = tables.owner_in(key)
            name = key[end:].hex() if kind == queue_table.INBOX else _text(key[end:])
            scope = "" if owner.scope is None else f"(scope {owner.scope})"
            return _OF_OBJECTS[kind], f"{owner.service}/{owner.key}", name, scope
    return _text(kind), rest.hex()


def _text(raw: bytes) -> str:
    return raw.decode(errors="backslashreplace")
