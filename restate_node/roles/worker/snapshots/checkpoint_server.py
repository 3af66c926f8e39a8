"""Sends checkpoints of this node's partition stores to the replicas that ask for them.

The receiver (`checkpoint_client`) asks for one piece at a time, and the sender reads only one piece
ahead. That bounds the memory. The `Disk` port slows these reads down while this node is busy.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable
from functools import partial
from typing import Final

from restate_node.fabric.router import Reply, Router
from restate_node.roles.worker.context import WorkerContext
from restate_node.roles.worker.replica.partition_store import PartitionStore
from restate_node.roles.worker.snapshots.exports import Export, export_path
from restate_node.roles.worker.snapshots.transfer import ContentDigest
from restate_node.runtime.ports import Disk, Pieces, StoreError
from restate_node.runtime.task_center import TaskKind
from restate_node.types.messages.checkpoints import (
    CheckpointOpened,
    CheckpointPiece,
    CloseCheckpoint,
    OpenCheckpoint,
    ReadCheckpoint,
)
from restate_node.types.messages.fabric import Peer, RpcCode, RpcFailure

OFFERS_MAX: Final = 16


class ServedCheckpoint(Export):
    """One checkpoint, and how far it was read."""

    def __init__(self, disk: Disk, path: str) -> None:
        super().__init__(disk, path)
        self.unread = deque[str]()
        self._file: tuple[Pieces, ContentDigest] | None = None
        self._ahead: CheckpointPiece | StoreError | None = None
        self._busy = asyncio.Lock()

    async def read_piece(self, number: int) -> CheckpointPiece:
        """The next piece. Raises RpcFailure, StoreError."""
        async with self._busy:
            if number != self.requests or not self.unread:
                raise RpcFailure(RpcCode.FORBIDDEN, f"piece {number} is not the next one")
            self.requests += 1
            piece, self._ahead = self._ahead or await self._load(), None
            if isinstance(piece, StoreError):
                raise piece
            if piece.sha256 is not None:
                self._file = None
                self.unread.popleft()
            return piece

    async def read_ahead(self) -> None:
        """Read and hash the next piece while the last one travels."""
        async with self._busy:
            if self._ahead is None and self.unread:
                self._ahead = await self._load()

    async def _load(self) -> CheckpointPiece | StoreError:
        try:
            if self._file is None:
                self._file = self.read(self.unread[0]), ContentDigest()
            return await self._disk.in_thread(partial(_next_piece, *self._file))
        except StoreError as error:
            return error

    async def delete(self) -> None:
        async with self._busy:
            self.unread.clear()
            if self._file is not None:
                self._file[0].close()
        await super().delete()


def _next_piece(pieces: Pieces, digest: ContentDigest) -> CheckpointPiece:
    for piece in pieces:
        digest.add(piece)
        return CheckpointPiece(bytes(piece))
    return CheckpointPiece(b"", digest.sha256)


class CheckpointServer:
    """The open checkpoints of one worker node."""

    def __init__(
        self, context: WorkerContext, sound_store: Callable[[OpenCheckpoint], PartitionStore]
    ) -> None:
        """Create the server.

        `sound_store` returns the requested store, and raises RpcFailure if other replicas may not
        copy it.
        """
        self._context = context
        self._sound_store = sound_store
        self._offers: dict[int, ServedCheckpoint] = {}

    def serve(self, router: Router) -> None:
        router.serve(OpenCheckpoint, self._open)
        router.serve(ReadCheckpoint, self._read)
        router.on(CloseCheckpoint, self._close)

    async def _open(self, _: Peer, request: OpenCheckpoint) -> CheckpointOpened:
        if len(self._offers) >= OFFERS_MAX:
            raise RpcFailure(
                RpcCode.OVERLOADED, "too many replicas get their stores from this node"
            )
        store, number = self._sound_store(request), self._context.rng.getrandbits(63)
        offer = self._offers[number] = ServedCheckpoint(
            self._context.disk, export_path(store, f"for-peer-{number}")
        )
        try:
            await offer.make(store)
            files = tuple((file.name, file.size_bytes) for file in offer.files())
        except StoreError as error:
            offer.is_closed.set()
            raise RpcFailure(RpcCode.FAILED, str(error)) from None
        finally:
            self._context.tasks.spawn(TaskKind.BACKGROUND, "checkpoint", self._keep(number, offer))
        offer.unread.extend(name for name, _ in files)
        return CheckpointOpened(number, offer.applied, files)

    async def _keep(self, number: int, offer: ServedCheckpoint) -> None:
        await offer.until_unused()
        del self._offers[number]
        await offer.delete()

    async def _read(self, _: Peer, request: ReadCheckpoint) -> CheckpointPiece:
        if (offer := self._offers.get(request.checkpoint)) is None:
            raise RpcFailure(RpcCode.FORBIDDEN, "the checkpoint is no longer kept")
        try:
            piece = await offer.read_piece(request.number)
        except StoreError as error:
            offer.is_closed.set()
            raise RpcFailure(RpcCode.FAILED, str(error)) from None
        self._context.tasks.spawn(TaskKind.BACKGROUND, "checkpoint piece", offer.read_ahead())
        return piece

    def _close(self, _: Peer, request: CloseCheckpoint, reply: Reply) -> None:
        if (offer := self._offers.get(request.checkpoint)) is not None:
            offer.is_closed.set()
        reply(None)
