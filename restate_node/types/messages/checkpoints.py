"""The messages with which a replica gets its store from another one.

receiver ─ OpenCheckpoint ─▶ source makes a checkpoint, and lists its files
         ─ ReadCheckpoint 0, 1, 2 … ─▶ the pieces of each file in order, and then its SHA-256
         ─ CloseCheckpoint ─▶ source deletes it; it also does when the receiver falls silent
"""

from __future__ import annotations

import msgspec

from restate_node.types.ids import PartitionId
from restate_node.types.log.offsets import Lsn


class OpenCheckpoint(msgspec.Struct, frozen=True, array_like=True):
    """Asks a replica that has caught up with its log for a copy of its store."""

    partition: PartitionId
    is_chosen: bool = False
    """Whether an operator has chosen this replica, so that it answers even if the replicas
    differ."""


class CheckpointOpened(msgspec.Struct, frozen=True, array_like=True):
    """The answer to OpenCheckpoint: a copy of the store with at least the records to `applied`.

    `files` has the name and size of each file of the copy.
    """

    checkpoint: int
    applied: Lsn
    files: tuple[tuple[str, int], ...]


class ReadCheckpoint(msgspec.Struct, frozen=True, array_like=True):
    """Asks for the next piece of a checkpoint. `number` counts requests, so none is skipped."""

    checkpoint: int
    number: int


class CheckpointPiece(msgspec.Struct, frozen=True, array_like=True):
    """The answer to ReadCheckpoint: a piece of the current file, or the digest that ends it."""

    data: bytes
    sha256: str | None = None


class CloseCheckpoint(msgspec.Struct, frozen=True, array_like=True):
    """Tells the source replica that its checkpoint is no longer needed."""

    checkpoint: int
