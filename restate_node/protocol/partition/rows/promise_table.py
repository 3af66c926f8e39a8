"""Rows of the promises of workflows: each has an outcome, or the invocations that wait for it."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

import msgspec

from restate_node.protocol.partition.rows.tables import (
    CorruptTable,
    Mutation,
    StateOwner,
    TableReader,
    owner_prefix,
    rows_of,
)
from restate_node.types.execution.invocations import Outcome, RawInvocationId
from restate_node.types.texts.decoding import UNDECODABLE

PROMISE: Final = b"pr"


class PromiseWaiter(msgspec.Struct, frozen=True, array_like=True):
    """An invocation of the same workflow that waits for a promise, with its completion id.

    `waiter_seed` is as in `wal.Respond`.
    """

    invocation: RawInvocationId
    completion: int
    waiter_seed: int | None = None


class PromiseRecord(msgspec.Struct, frozen=True, array_like=True):
    """A promise of a workflow. It is open as long as there is no outcome."""

    outcome: Outcome | None = None
    waiters: tuple[PromiseWaiter, ...] = ()


class TimestampedPromise(PromiseRecord, frozen=True):
    """A promise that notes when in the journal it was completed.

    Since format 4. It is a class of its own, so that other rows stay as they are.
    """

    entries: int | None = None
    """The length of the workflow's journal at the completion. A restart needs that."""


_encode = msgspec.msgpack.Encoder().encode
_decoder = msgspec.msgpack.Decoder(TimestampedPromise)


def read_promise(tables: TableReader, owner: StateOwner, name: str) -> TimestampedPromise:
    """Read a workflow's promise. If it has no row, return an open promise."""
    raw = tables.get(owner_prefix(PROMISE, owner) + name.encode())
    return TimestampedPromise() if raw is None else decode_promise(raw)


def write_promise(owner: StateOwner, name: str, record: PromiseRecord) -> Mutation:
    """Write the record of a workflow's promise."""
    return Mutation(owner_prefix(PROMISE, owner) + name.encode(), _encode(record))


def promises_of(tables: TableReader, owner: StateOwner) -> Iterator[tuple[str, TimestampedPromise]]:
    """The promises of a workflow, with their names."""
    prefix = owner_prefix(PROMISE, owner)
    for key, raw in rows_of(tables, prefix):
        yield key[len(prefix) :].decode(), decode_promise(raw)


def decode_promise(raw: bytes) -> TimestampedPromise:
    """Decode a row. Raises CorruptTable."""
    try:
        return _decoder.decode(raw)
    except UNDECODABLE as error:
        raise CorruptTable(f"malformed promise: {error}") from None
