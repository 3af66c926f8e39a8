"""Large values: arguments, state and results that a node never handles whole.

    client, SDK ─▶ pieces ─▶ log ─▶ rows of pieces ─────────────────▶ pieces ─▶ SDK, client
                └▶ reference ─▶ log ─▶ journal, state, outcome, message ─┘

A node cuts a large value into pieces while it receives it, and puts a *reference* of 24 bytes in
its place. The state machine copies the reference like any other value. Where the value leaves the
partition, the leader sends the pieces instead. So no record, row or turn of the loop grows with the
size of a value.

A reference is `MARK` and a random number. A user's value may look the same. So bytes count as a
reference only if the partition has a value for them, and users never see the number of one.

`protocol.partition.rows.value_table` stores the pieces, and `wire.value_splitter` edits the
messages of SDKs.
"""

from __future__ import annotations

from hashlib import blake2b
from random import Random
from typing import Final, NamedTuple, NewType

import msgspec

from restate_node.types.execution.invocations import RawInvocationId

INLINE_BYTES_MAX: Final = 1024 * 1024
"""A larger value is cut into pieces."""
PIECE_BYTES: Final = 256 * 1024
MARK: Final = b"\xc1\xfflargevalue"
"""The prefix of each reference. It is not UTF-8, and longer than a number, so in a row or an entry
only the value can contain it."""
_FIRST_OF_MARK: Final = MARK[0]
REFERENCE_BYTES: Final = 24

Reference = NewType("Reference", bytes)

assert len(MARK) < REFERENCE_BYTES < PIECE_BYTES <= INLINE_BYTES_MAX, "a reference saves space"


class ValueSender(msgspec.Struct, frozen=True, array_like=True, tag="run"):
    """The invocation, and the number of its run, whose handler sends a large value."""

    invocation: RawInvocationId
    run: int


class LargeValue(NamedTuple):
    """A large value that a partition stores in pieces: its reference, piece count and size."""

    reference: Reference
    pieces: int
    size_bytes: int


class Piece(NamedTuple):
    """One chunk of a large value. Pieces are numbered from 0."""

    reference: Reference
    number: int
    content: bytes


def new_reference(rng: Random, now_s: float) -> Reference:
    """Create a random reference for a large value.

    The exact time is mixed in, so that users who see other output of `rng` cannot predict it.
    """
    source = rng.randbytes(REFERENCE_BYTES) + repr(now_s).encode()
    return Reference(MARK + blake2b(source, digest_size=REFERENCE_BYTES - len(MARK)).digest())


def has_mark(data: bytes) -> bool:
    """Whether the bytes contain `MARK`.

    It first searches for the mark's first byte, which is many times faster, and which no UTF-8 text
    contains.
    """
    return _FIRST_OF_MARK in data and MARK in data


def reference_in(data: bytes | None) -> Reference | None:
    """Find what looks like a large value's reference in a row, record or entry, or None.

    Each of them has at most one.
    """
    if data is None or _FIRST_OF_MARK not in data or (start := data.find(MARK)) < 0:
        return None
    return Reference(data[start : start + REFERENCE_BYTES])
