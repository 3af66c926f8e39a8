"""Rows of the keys and concurrency slots that stops have reserved. Since format 13.

    rs | reservation                  Reservation
    rs | reservation | 0 | lock       the key of that row of `queue_table`    nothing
    rs | reservation | 1 | counter    slots of that row of `flow.tree`        their number u32

The id of a reservation has the form of an invocation's id: the partition key of what it reserves,
and the number of its stop. `invocations.reservations` has the rules.
"""

from __future__ import annotations

from itertools import islice
from typing import Final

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

_KEY, _SLOTS = b"\x00", b"\x01"
_MARK: Final = ((1 << 64) - 1) << 64


class Reservation(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """What one stop has reserved under one partition key."""

    stop: int
    has_progressed: bool = True
    """Whether the stop has reached a further call since the reservation's last timer."""
    renewals: int = 0


class ReservedSlots(msgspec.Struct, frozen=True):
    """A number of slots, at a counter and at all counters above it."""

    counter: bytes
    count: int


_decoder = msgspec.msgpack.Decoder(Reservation)


def reservation_id(invocation: RawInvocationId, stop: int) -> RawInvocationId:
    """The id of a stop's reservation for the key and the scope of this invocation."""
    return raw_id(partition_key_of_id(invocation), _MARK | stop)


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


def with_slot(tables: TableReader, identity: RawInvocationId, counter: bytes) -> Mutation:
    """Add one slot of a counter to a reservation."""
    key = RESERVATION + identity + _SLOTS + counter
    return Mutation(key, (int.from_bytes(tables.get(key) or b"") + 1).to_bytes(4))


def reserved(
    tables: TableReader, identity: RawInvocationId, rows_max: int
) -> list[tuple[Mutation, StateOwner | ReservedSlots]]:
    """The first keys and slots of a reservation, each with the mutation that removes it."""
    prefix = RESERVATION + identity
    found: list[tuple[Mutation, StateOwner | ReservedSlots]] = []
    rows = rows_between(tables, prefix + _KEY, successor(prefix), rows_max)
    for key, row in islice(rows, rows_max):
        name = key[len(prefix + _KEY) :]
        is_key = key.startswith(prefix + _KEY)
        what = owner_in(name)[0] if is_key else ReservedSlots(name, int.from_bytes(row))
        found.append((Mutation(key, None), what))
    return found
