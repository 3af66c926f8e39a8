"""The messages with which a replica gets its store from another one. Since format 3.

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
    """The copy holds at least the records up to `applied`. `files` has their names and sizes."""

    checkpoint: int
    applied: Lsn
    files: tuple[tuple[str, int], ...]


class ReadCheckpoint(msgspec.Struct, frozen=True, array_like=True):
    """Asks for the next piece. `number` counts the requests, so that none is skipped."""

    checkpoint: int
    number: int


class CheckpointPiece(msgspec.Struct, frozen=True, array_like=True):
    """A piece of the current file, or the digest that ends this file."""

    data: bytes
    sha256: str | None = None


class CloseCheckpoint(msgspec.Struct, frozen=True, array_like=True):
    """The receiver needs the checkpoint no more."""

    checkpoint: int
