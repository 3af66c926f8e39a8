"""Rows of locks and inboxes: the invocation that holds the key of an object, and the waiting ones.

    lk  Counter/k  ─▶ inv A                    holds the key
    ib  Counter/k  7 ─▶ inv B                  runs next
                   8 ─▶ (empty) ┐              changes the state behind B
                   9 ─▶ inv C   │
    sp  Counter/k  8 ─▶ patch ◀─┘

A state patch has a row of its own because it may be large, and inboxes are read often. A release
that does not know such patches finds no invocation at that position, and stops instead of dropping
the patch.

A caller with a postponed call has a line of its own at that key (`invocations.inboxes`). Since
format 14:

    il  Counter/k  caller    ─▶ inv D          the first of its calls, wherever that is now
    il  Counter/k  caller 6  ─▶ inv E          a follower, under its number in the inbox
"""

from __future__ import annotations

import struct
from typing import Final

import msgspec

from restate_node.protocol.partition.rows.tables import (
    CorruptTable,
    Mutation,
    StateOwner,
    TableReader,
    owner_in,
    owner_prefix,
    successor,
)
from restate_node.types.execution.invocations import RawInvocationId
from restate_node.types.texts.decoding import UNDECODABLE

LOCK: Final = b"lk"
INBOX: Final = b"ib"
STATE_PATCH: Final = b"sp"
LINE: Final = b"il"

_NUMBER: Final = struct.Struct(">Q")
_NO_INVOCATION: Final = b""


class StatePatch(msgspec.Struct, frozen=True, array_like=True):
    """A queued replacement of an object's state. It applies only at `expected_version`, if set."""

    new_state: dict[str, bytes]
    expected_version: str | None = None
    queued_at_ms: int = 0


class InboxEntry(msgspec.Struct, frozen=True, gc=False):
    """An entry in an object's inbox: a waiting invocation, or with None a state patch."""

    owner: StateOwner
    number: int
    invocation: RawInvocationId | None


_encode = msgspec.msgpack.Encoder().encode
_decoder = msgspec.msgpack.Decoder(StatePatch)


def read_lock(tables: TableReader, owner: StateOwner) -> RawInvocationId | None:
    """The invocation that holds the key; None when the key is free."""
    raw = tables.get(owner_prefix(LOCK, owner))
    return None if raw is None else RawInvocationId(raw)


def write_lock(owner: StateOwner, holder: RawInvocationId | None) -> Mutation:
    """Give the key to an invocation, or free it."""
    return Mutation(owner_prefix(LOCK, owner), holder)


def write_inbox(owner: StateOwner, number: int, invocation: RawInvocationId | None) -> Mutation:
    """Add an invocation to the inbox, or clear the position with None."""
    return Mutation(_key(INBOX, owner, number), invocation)


def write_patch(owner: StateOwner, number: int, patch: StatePatch) -> tuple[Mutation, Mutation]:
    """Add a state patch to the inbox."""
    return (
        Mutation(_key(INBOX, owner, number), _NO_INVOCATION),
        Mutation(_key(STATE_PATCH, owner, number), _encode(patch)),
    )


def without_patch(owner: StateOwner, number: int) -> tuple[Mutation, Mutation]:
    """Remove a state patch from the inbox."""
    return (
        Mutation(_key(INBOX, owner, number), None),
        Mutation(_key(STATE_PATCH, owner, number), None),
    )


def read_patch(tables: TableReader, owner: StateOwner, number: int) -> StatePatch:
    """The patch at a position that has no invocation. Raises CorruptTable."""
    raw = tables.get(_key(STATE_PATCH, owner, number))
    if raw is None:
        raise CorruptTable(f"no state patch at position {number} of {owner.service}/{owner.key}")
    try:
        return _decoder.decode(raw)
    except UNDECODABLE as error:
        raise CorruptTable(f"malformed state patch: {error}") from None


def first_waiting(tables: TableReader, owner: StateOwner, after: int = -1) -> InboxEntry | None:
    """The first entry of the inbox after that number."""
    end = successor(owner_prefix(INBOX, owner))
    for key, value in tables.scan(_key(INBOX, owner, after + 1), end, rows_max=1):
        return decode_waiting(key, value)
    return None


def read_line(
    tables: TableReader, owner: StateOwner, caller: RawInvocationId
) -> RawInvocationId | None:
    """The first call in the caller's line at this key. None if the caller has no line."""
    raw = tables.get(owner_prefix(LINE, owner) + caller)
    return None if raw is None else RawInvocationId(raw)


def write_line(
    owner: StateOwner, caller: RawInvocationId, first: RawInvocationId | None
) -> Mutation:
    """Name the first call of the caller's line, or end the line with None."""
    return Mutation(owner_prefix(LINE, owner) + caller, first)


def write_follower(
    owner: StateOwner, caller: RawInvocationId, number: int, invocation: RawInvocationId | None
) -> Mutation:
    """Add a call to the caller's line, or clear the position with None."""
    return Mutation(owner_prefix(LINE, owner) + caller + _NUMBER.pack(number), invocation)


def first_follower(
    tables: TableReader, owner: StateOwner, caller: RawInvocationId
) -> tuple[int, RawInvocationId] | None:
    """The second call in the caller's line, with its number."""
    prefix = owner_prefix(LINE, owner) + caller
    for key, value in tables.scan(prefix + _NUMBER.pack(0), successor(prefix), rows_max=1):
        return _NUMBER.unpack_from(key, len(prefix))[0], RawInvocationId(value)
    return None


def decode_waiting(key: bytes, value: bytes) -> InboxEntry:
    """Decode a row of an inbox. Raises CorruptTable."""
    owner, position = owner_in(key)
    if len(key) != position + _NUMBER.size:
        raise CorruptTable(f"malformed key {key.hex()} of an inbox")
    invocation = RawInvocationId(value) if value else None
    return InboxEntry(owner, _NUMBER.unpack_from(key, position)[0], invocation)


def _key(kind: bytes, owner: StateOwner, number: int) -> bytes:
    return owner_prefix(kind, owner) + _NUMBER.pack(number)
