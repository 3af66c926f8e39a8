"""Rows of large await points. Since format 13.

    jw | invocation     what it waits for     AwaitPoint

An invocation's record is decoded and written for each notification. With the await point of a
fan-out in it, each answer would cost time for each other call. So the record has only `APART`.
"""

from __future__ import annotations

from functools import lru_cache
from typing import Final

import msgspec

from restate_node.protocol.partition.rows.invocation_table import InvocationRecord
from restate_node.protocol.partition.rows.tables import CorruptTable, Mutation, TableReader
from restate_node.types.execution.invocations import RawInvocationId
from restate_node.types.execution.journal import AwaitPoint
from restate_node.types.texts.decoding import UNDECODABLE

WAIT: Final = b"jw"
APART: Final = AwaitPoint()
"""Stands for the await point in the row. No handler may wait for this race without runners."""
INLINE_BYTES_MAX: Final = 1024
"""All replicas MUST use the same value."""
DECODED_MAX: Final = 16


def read_wait(
    tables: TableReader, invocation: RawInvocationId, record: InvocationRecord
) -> AwaitPoint | None:
    """The await point of a record, wherever it is stored. Raises CorruptTable."""
    raw = tables.get(WAIT + invocation) if record.awaiting == APART else None
    return record.awaiting if raw is None else _decoded(raw)


def write_large_wait(invocation: RawInvocationId, point: AwaitPoint) -> Mutation | None:
    """Store an await point in its own row. None if it is small enough for the record."""
    raw = msgspec.msgpack.encode(point)
    return Mutation(WAIT + invocation, raw) if len(raw) > INLINE_BYTES_MAX else None


def without_wait(invocation: RawInvocationId) -> Mutation:
    """Delete the row of an await point."""
    return Mutation(WAIT + invocation, None)


@lru_cache(maxsize=DECODED_MAX)
def _decoded(raw: bytes) -> AwaitPoint:
    try:
        return msgspec.msgpack.decode(raw, type=AwaitPoint)
    except UNDECODABLE as error:
        raise CorruptTable(f"malformed await point: {error}") from None
