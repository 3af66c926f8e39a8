"""Rows of the keys and concurrency slots that stops have reserved. Since format 13.

    rs | reservation                  Reservation
    rs | reservation | 0 | lock       the key of that row of `queue_table`        nothing
    rs | reservation | 1 | counter    slots that this row of `flow.tree` counts   their number u32
    rs | reservation | 2 | counter    slots of that row, free for other calls     their number u32
    rs | reservation | 3 | queue      a row of `flow.tree` that is held back      nothing

Only format 13 writes kind 1, and only later formats write the kinds 2 and 3.

The id of a reservation has the form of an invocation's id: the partition key of what it reserves,
and a number. `invocations.reservations` has the rules.
"""

from __future__ import annotations

from itertools import islice
from typing import Final, TypeAlias

import msgspec

from restate_node.protocol.partition.rows.queue_table import LOCK
from restate_node.protocol.partition.rows.tables import (
    CorruptTable,
    Mutation,
    StateOwner,
    TableReader,
    owner_in,
    owner_prefix,
    rows_between,
    successor,
)
from restate_node.types.execution.invocations import RawInvocationId, partition_key_of_id, raw_id
from restate_node.types.texts.decoding import UNDECODABLE

RESERVATION: Final = b"rs"

_KEY, _COUNTED, _FREED, _QUEUE = b"\x00", b"\x01", b"\x02", b"\x03"
_MARK: Final = ((1 << 64) - 1) << 64


class Reservation(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """What is reserved for the calls of a stop under one partition key."""

    stop: int
    """The stop that has opened the reservation."""
    has_progressed: bool = True
    """Whether the stop has reached a further call since the reservation's last timer."""
    renewals: int = 0


class CountedSlots(msgspec.Struct, frozen=True):
    """A number of slots, at a counter and at all counters above it."""

    counter: bytes
    count: int


class HeldQueue(msgspec.Struct, frozen=True):
    """The key of a queue whose first call waits for the end of the reservation."""

    key: bytes


Reserved: TypeAlias = StateOwner | CountedSlots | HeldQueue | None
"""What the release of a row frees. None stands for the number of freed slots."""

_decoder = msgspec.msgpack.Decoder(Reservation)


def reservation_id(invocation: RawInvocationId, number: int) -> RawInvocationId:
    """The id of a reservation for the key and the scope of this invocation."""
    return raw_id(partition_key_of_id(invocation), _MARK | number)


def is_reservation(holder: RawInvocationId) -> bool:
    """Whether the holder of a key is a reservation, and no invocation."""
    return int.from_bytes(holder) & _MARK == _MARK


def read_reservation(tables: TableReader, identity: RawInvocationId) -> Reservation | None:
    """The reservation with this id, if it exists. Raises CorruptTable."""
    raw = tables.get(RESERVATION + identity)
    try:
        return None if raw is None else _decoder.decode(raw)
    except UNDECODABLE as error:
        raise CorruptTable(f"malformed reservation {identity.hex()}: {error}") from None


def write_reservation(identity: RawInvocationId, reservation: Reservation | None) -> Mutation:
    """Write a reservation, or delete it with None."""
    value = None if reservation is None else msgspec.msgpack.encode(reservation)
    return Mutation(RESERVATION + identity, value)


def with_key(identity: RawInvocationId, owner: StateOwner) -> Mutation:
    """Add an object's key to a reservation."""
    return Mutation(RESERVATION + identity + _KEY + owner_prefix(LOCK, owner), b"")


def has_key(tables: TableReader, identity: RawInvocationId, owner: StateOwner) -> bool:
    """Whether a reservation has this object's key."""
    return tables.get(with_key(identity, owner).key) is not None


def with_counted_slot(tables: TableReader, identity: RawInvocationId, counter: bytes) -> Mutation:
    """Add one slot of a counter to a reservation."""
    return _counted_up(tables, RESERVATION + identity + _COUNTED + counter)


def with_freed_slot(tables: TableReader, identity: RawInvocationId, counter: bytes) -> Mutation:
    """Add one slot of a counter to those that the calls of a reservation must leave free."""
    return _counted_up(tables, RESERVATION + identity + _FREED + counter)


def read_freed_slots(tables: TableReader, identity: RawInvocationId, counter: bytes) -> int:
    """How many slots of a counter the calls of a reservation must leave free."""
    return int.from_bytes(tables.get(RESERVATION + identity + _FREED + counter) or b"")


def with_queue(identity: RawInvocationId, queue_key: bytes) -> Mutation:
    """Add a queue to those that a reservation holds back."""
    return Mutation(RESERVATION + identity + _QUEUE + queue_key, b"")


def reserved(
    tables: TableReader, identity: RawInvocationId, rows_max: int
) -> list[tuple[Mutation, Reserved]]:
    """The first rows of a reservation, each with the mutation that removes it."""
    prefix = RESERVATION + identity
    rows = islice(rows_between(tables, prefix + _KEY, successor(prefix), rows_max), rows_max)
    return [(Mutation(key, None), _decoded(key.removeprefix(prefix), row)) for key, row in rows]


def _decoded(key: bytes, row: bytes) -> Reserved:
    kind, name = key[:1], key[1:]
    if kind == _KEY:
        return owner_in(name)[0]
    if kind == _COUNTED:
        return CountedSlots(name, int.from_bytes(row))
    return HeldQueue(name) if kind == _QUEUE else None


def _counted_up(tables: TableReader, key: bytes) -> Mutation:
    return Mutation(key, (int.from_bytes(tables.get(key) or b"") + 1).to_bytes(4))
