"""Rows that hold the journal entries and promises of a workflow while a restart moves it to a new
key.

    co | new invocation | former invocation | number u32      KeptPart

They exist only between the messages `wal.TransferWorkflowPart` and `wal.ContinueWorkflow` of one
restart.
"""

from __future__ import annotations

import struct
from typing import Final

import msgspec

from restate_node.protocol.partition.rows.tables import CorruptTable, Mutation, TableReader, rows_of
from restate_node.types.execution.invocations import RawInvocationId
from restate_node.types.execution.workflow_transfer import KeptPart
from restate_node.types.texts.decoding import UNDECODABLE
from restate_node.types.wal import TransferWorkflowPart

CARRIED: Final = b"co"

_NUMBER: Final = struct.Struct(">I")
_encode = msgspec.msgpack.Encoder().encode
_decoder = msgspec.msgpack.Decoder(KeptPart)


def parts_prefix(former: RawInvocationId, new: RawInvocationId) -> bytes:
    """The key prefix of the parts of one restart."""
    return CARRIED + new + former


def write_part(message: TransferWorkflowPart) -> Mutation:
    """Store one part of a workflow that a restart is moving to a new key."""
    prefix = parts_prefix(message.invocation, message.new_invocation)
    return Mutation(prefix + _NUMBER.pack(message.number), _encode(message.part))


def read_parts(tables: TableReader, prefix: bytes) -> list[KeptPart]:
    """All parts, in order. Raises CorruptTable."""
    try:
        return [_decoder.decode(row) for _, row in rows_of(tables, prefix)]
    except UNDECODABLE as error:
        raise CorruptTable(f"malformed part of a restarted workflow: {error}") from None
