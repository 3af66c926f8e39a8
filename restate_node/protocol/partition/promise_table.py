"""Rows of the promises of workflows: each has an outcome, or the invocations that wait for it."""

from __future__ import annotations

from typing import Final

import msgspec

from restate_node.protocol.partition.tables import (
    CorruptTable,
    Mutation,
    StateOwner,
    TableReader,
    owner_prefix,
)
from restate_node.types.decoding import UNDECODABLE
from restate_node.types.execution.invocations import Outcome, RawInvocationId

PROMISE: Final = b"pr"


class PromiseWaiter(msgspec.Struct, frozen=True, array_like=True):
    """An invocation of the same workflow, and its completion; `waiter_seed` as in `wal.Respond`."""

    invocation: RawInvocationId
    completion: int
    waiter_seed: int | None = None


class PromiseRecord(msgspec.Struct, frozen=True, array_like=True):
    """Open as long as there is no outcome."""

    outcome: Outcome | None = None
    waiters: tuple[PromiseWaiter, ...] = ()


_encode = msgspec.msgpack.Encoder().encode
_decoder = msgspec.msgpack.Decoder(PromiseRecord)


def read_promise(tables: TableReader, owner: StateOwner, name: str) -> PromiseRecord:
    """A promise without a row is open."""
    raw = tables.get(owner_prefix(PROMISE, owner) + name.encode())
    return PromiseRecord() if raw is None else decode_promise(raw)


def write_promise(owner: StateOwner, name: str, record: PromiseRecord) -> Mutation:
    """Change a promise."""
    return Mutation(owner_prefix(PROMISE, owner) + name.encode(), _encode(record))


def decode_promise(raw: bytes) -> PromiseRecord:
    """Decode a row. Raises CorruptTable."""
    try:
        return _decoder.decode(raw)
    except UNDECODABLE as error:
        raise CorruptTable(f"malformed promise: {error}") from None
