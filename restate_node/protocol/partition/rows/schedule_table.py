"""Rows of schedules. Since format 2.

    sc | name       a schedule      ScheduleRecord
    sn | address    its name

Timers and responses are addressed to invocations. A schedule gets both, so it has an *address* in
the form of an invocation id.
"""

from __future__ import annotations

import hashlib
from typing import Final

import msgspec

from restate_node.protocol.partition.rows.tables import (
    CorruptTable,
    Mutation,
    TableReader,
    successor,
)
from restate_node.types.execution.invocations import RawInvocationId, raw_id
from restate_node.types.execution.schedules import SCHEDULES_KEY, ScheduleRecord, ScheduleRecords
from restate_node.types.texts.decoding import UNDECODABLE

SCHEDULE: Final = b"sc"
SCHEDULE_NAME: Final = b"sn"

_encode = msgspec.msgpack.Encoder().encode
_decoder = msgspec.msgpack.Decoder(ScheduleRecord)


def address_of(name: str) -> RawInvocationId:
    """The pseudo invocation id to which a schedule's timers and the outcomes of its runs are
    sent.
    """
    digest = hashlib.blake2b(name.encode(), digest_size=16).digest()
    return raw_id(SCHEDULES_KEY, int.from_bytes(digest))


def write_schedule(name: str, record: ScheduleRecord | None) -> tuple[Mutation, ...]:
    """Write the schedule, or delete it with None."""
    return (
        Mutation(SCHEDULE + name.encode(), None if record is None else _encode(record)),
        Mutation(SCHEDULE_NAME + address_of(name), None if record is None else name.encode()),
    )


def read_schedule(tables: TableReader, name: str) -> ScheduleRecord | None:
    """The schedule of that name."""
    raw = tables.get(SCHEDULE + name.encode())
    return None if raw is None else _record(raw)


def schedule_at(tables: TableReader, address: RawInvocationId) -> ScheduleRecord | None:
    """The schedule with this pseudo invocation id (see `address_of`), or None."""
    name = tables.get(SCHEDULE_NAME + address)
    return None if name is None else read_schedule(tables, name.decode())


def schedules_from(tables: TableReader, first: str, rows_max: int) -> ScheduleRecords:
    """Read a page of schedules in the order of their names, starting at `first`."""
    end = successor(SCHEDULE)
    rows = tables.scan(SCHEDULE + first.encode(), end, rows_max=rows_max)
    more = rows and tables.scan(rows[-1][0] + b"\x00", end, rows_max=1)
    following = more[0][0].removeprefix(SCHEDULE).decode() if more else None
    return ScheduleRecords([_record(raw) for _, raw in rows], following)


def _record(raw: bytes) -> ScheduleRecord:
    try:
        return _decoder.decode(raw)
    except UNDECODABLE as error:
        raise CorruptTable(f"malformed schedule: {error}") from None
