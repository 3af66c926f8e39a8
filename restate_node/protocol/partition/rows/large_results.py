"""Large results of invocations, which are stored in separate rows.

    iv | invocation     0xc1, then the record with an empty result
    xr | invocation     the result

Lists read many records without results, so they must not read megabytes with each record. The state
machine sees complete rows: only the store of a replica knows where a result is. No msgpack begins
with the byte 0xc1, so a release of format 1 (`types.data_format`) reports corruption instead of
returning an empty result.

Driven by the partition's store.
"""

from __future__ import annotations

from typing import Final

from restate_node.protocol.partition.rows.invocation_table import (
    INVOCATION,
    decode_invocation,
    write_invocation,
)
from restate_node.protocol.partition.rows.tables import KIND_BYTES, CorruptTable
from restate_node.types.execution.invocations import RawInvocationId, Success, id_text

RESULT: Final = b"xr"
INLINE_BYTES_MAX: Final = 4096
SPLIT_MARK: Final = b"\xc1"


def result_key(key: bytes) -> bytes:
    """The key of the separate row for the large result of the invocation at `key`."""
    return RESULT + key[KIND_BYTES:]


def split(key: bytes, row: bytes) -> tuple[bytes, bytes | None]:
    """Split a large result off an invocation's row.

    Returns the row to store, and the result, or None if the row is stored whole.
    """
    invocation = RawInvocationId(key[KIND_BYTES:])
    record = decode_invocation(invocation, row)
    outcome = record.outcome
    if not isinstance(outcome, Success) or len(outcome.value) <= INLINE_BYTES_MAX:
        return row, None
    head = write_invocation(invocation, record.with_(outcome=Success(b""))).value
    assert head is not None
    return SPLIT_MARK + head, outcome.value


def is_split(key: bytes, row: bytes) -> bool:
    """Whether this is an invocation's stored row whose large result is in a separate row."""
    return row[:1] == SPLIT_MARK and key.startswith(INVOCATION)


def without_result(key: bytes, row: bytes) -> bytes:
    """The stored row without its split mark, so that it can be decoded without its large result."""
    return row[len(SPLIT_MARK) :] if is_split(key, row) else row


def without_results(rows: list[tuple[bytes, bytes]]) -> list[tuple[bytes, bytes]]:
    """`without_result` for each row of a scan. Few rows begin with the mark."""
    return [row if row[1][:1] != SPLIT_MARK else (row[0], without_result(*row)) for row in rows]


def joined(key: bytes, row: bytes, result: bytes | None) -> bytes:
    """Put a separately stored result back into its invocation's row. Raises CorruptTable."""
    invocation = RawInvocationId(key[KIND_BYTES:])
    if result is None:
        raise CorruptTable(f"the result of {id_text(invocation)} is missing")
    record = decode_invocation(invocation, without_result(key, row))
    whole = write_invocation(invocation, record.with_(outcome=Success(result))).value
    assert whole is not None
    return whole
