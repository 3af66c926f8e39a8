"""Rows of the calls that a retry has taken out of a journal, until the handler makes them again.

    lc | invocation | digest of handler, of call | ~retries u32 | position u32        KeptCall

Equal calls are in the handler's order: those of a later retry came before those that it has not
reached. Since format 13.
"""

from __future__ import annotations

import struct
from hashlib import blake2b
from typing import Final

import msgspec

from restate_node.protocol.partition.rows.tables import (
    CorruptTable,
    Mutation,
    TableReader,
    successor,
)
from restate_node.types.execution.invocations import Outcome, RawInvocationId, id_text
from restate_node.types.execution.journal_commands import Call
from restate_node.types.execution.retries import MadeCall
from restate_node.types.texts.decoding import UNDECODABLE

LATER_CALL: Final = b"lc"
_ORDER: Final = struct.Struct(">II")


class KeptCall(msgspec.Struct, frozen=True, array_like=True):
    """A call that was made. Without `result`, it has failed, was open, or was only sent."""

    call: MadeCall
    result: Outcome | None
    retries: int
    """The retry that has kept it."""


_encode = msgspec.msgpack.Encoder().encode
_decoder = msgspec.msgpack.Decoder(KeptCall)


def digest_of_call(call: Call, argument: bytes) -> bytes:
    """A hash that is equal for calls with the same target and input, whose value is `argument`."""
    target = call.service, call.handler, call.key, call.scope, call.idempotency_key
    parts = target, call.completion is None, call.headers, argument
    return digest_of_handler(call) + blake2b(_encode(parts), digest_size=16).digest()


def digest_of_handler(call: Call) -> bytes:
    """The beginning of `digest_of_call`, which is equal for all calls of a handler."""
    return blake2b(_encode((call.service, call.handler)), digest_size=8).digest()


def write_later_call(
    invocation: RawInvocationId, digest: bytes, position: int, kept: KeptCall
) -> Mutation:
    """Store the call that had this position among the later calls."""
    order = _ORDER.pack(0xFFFF_FFFF - kept.retries, position)
    return Mutation(LATER_CALL + invocation + digest + order, _encode(kept))


def find_later_call(
    tables: TableReader, invocation: RawInvocationId, digest: bytes
) -> tuple[Mutation, KeptCall] | None:
    """The first call whose digest begins so, after the mutation that removes it.

    Raises CorruptTable.
    """
    prefix = LATER_CALL + invocation + digest
    for key, raw in tables.scan(prefix, successor(prefix), rows_max=1):
        try:
            return Mutation(key, None), _decoder.decode(raw)
        except UNDECODABLE as error:
            raise CorruptTable(f"a kept call of {id_text(invocation)}: {error}") from None
    return None
