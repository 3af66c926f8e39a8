"""Gets a partition's store from another replica (`checkpoint_server` sends it).

    statuses of the replicas ─▶ sources ─▶ checkpoint ─▶ pieces ─▶ count, SHA-256 ─▶ directory

The next piece travels while this one is written, so two are in memory. If a source fails, the next
one begins with a checkpoint of its own: the files of two replicas have nothing in common.

Drives `protocol.store_sources`.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable
from functools import partial
from typing import Final

import msgspec
import structlog

from restate_node.fabric.fabric import Fabric
from restate_node.protocol.store_sources import sources
from restate_node.roles.worker.snapshots.exports import IDLE_S_MAX, DiskDirectory
from restate_node.roles.worker.snapshots.transfer import ContentDigest
from restate_node.runtime.ports import Disk, Write
from restate_node.types.archives.snapshots import SnapshotFile
from restate_node.types.ids import PartitionId, PlainNodeId, plain_text
from restate_node.types.log.offsets import Lsn
from restate_node.types.messages.checkpoints import (
    CheckpointOpened,
    CheckpointPiece,
    CloseCheckpoint,
    OpenCheckpoint,
    ReadCheckpoint,
)
from restate_node.types.messages.fabric import RpcCode, RpcFailure
from restate_node.types.messages.processors import (
    GetNodeState,
    NodeState,
    ProcessorStatus,
    StoreTransfer,
)

logger = structlog.get_logger(__name__)

STATUS_TIMEOUT_S: Final = 1.0
OPEN_TIMEOUT_S: Final = 30.0
PIECE_TIMEOUT_S: Final = 10.0

assert PIECE_TIMEOUT_S < IDLE_S_MAX, "the sender keeps its copy while a request is on its way"


class CheckpointClient:
    """Fetches the store of one partition from its other replicas."""

    def __init__(
        self,
        partition: PartitionId,
        fabric: Fabric,
        disk: Disk,
        others: Callable[[], Iterable[PlainNodeId]],
    ) -> None:
        self.transfer: StoreTransfer | None = None
        """The transfer that runs, or the last one if it was completed."""
        self._partition = partition
        self._fabric = fabric
        self._disk = disk
        self._others = others

    async def sources(self, at_least: Lsn, chosen: PlainNodeId | None = None) -> list[PlainNodeId]:
        """The sound replicas that have applied the LSN `at_least`, the best first."""
        nodes = sorted(self._others())
        answers = zip(nodes, await asyncio.gather(*map(self._status, nodes)), strict=True)
        return sources({node: status for node, status in answers if status}, at_least, chosen)

    async def fetch(
        self, source: PlainNodeId, directory: DiskDirectory, *, is_chosen: bool = False
    ) -> StoreTransfer | None:
        """Fill an empty directory. Returns None if the source fails. Raises StoreError."""
        try:
            return await self._fetch(source, OpenCheckpoint(self._partition, is_chosen), directory)
        except BaseException as error:
            self.transfer = None
            if not isinstance(error, RpcFailure):
                raise
            logger.warning(
                "store not received",
                partition=self._partition,
                source=plain_text(source),
                reason=str(error),
            )
            return None

    async def _status(self, node: PlainNodeId) -> ProcessorStatus | None:
        try:
            state = await self._fabric.call(
                node, GetNodeState(), NodeState, timeout_s=STATUS_TIMEOUT_S
            )
        except RpcFailure:
            return None
        return next((one for one in state.processors if one.partition == self._partition), None)

    async def _fetch(
        self, source: PlainNodeId, request: OpenCheckpoint, directory: DiskDirectory
    ) -> StoreTransfer:
        opened = await self._fabric.call(
            source, request, CheckpointOpened, timeout_s=OPEN_TIMEOUT_S
        )
        try:
            self.transfer = StoreTransfer(
                source, opened.applied, sum(size for _, size in opened.files)
            )
            stream = _Stream(self._fabric, source, opened)
            for file in opened.files:
                await directory.write(_checked(*file).name, partial(self._fill, stream, *file))
            return self.transfer
        finally:
            self._fabric.notify(source, CloseCheckpoint(opened.checkpoint))

    async def _fill(self, stream: _Stream, name: str, size_bytes: int, write: Write) -> None:
        digest = ContentDigest()

        def store(data: bytes) -> None:
            digest.add(data)
            write(data)

        while (piece := await stream.next()).sha256 is None and digest.size_bytes < size_bytes:
            await self._disk.in_thread(partial(store, piece.data))
            assert self.transfer is not None, "it runs"
            received_bytes = self.transfer.received_bytes + len(piece.data)
            self.transfer = msgspec.structs.replace(self.transfer, received_bytes=received_bytes)
        if (digest.size_bytes, digest.sha256) != (size_bytes, piece.sha256):
            raise RpcFailure(RpcCode.MALFORMED, f"{name} has arrived with another size or SHA-256")


def _checked(name: str, size_bytes: int) -> SnapshotFile:
    try:
        return SnapshotFile(name, size_bytes, None)
    except ValueError as error:
        raise RpcFailure(RpcCode.MALFORMED, str(error)) from None


class _Stream:
    """Reads the pieces of a peer's checkpoint, and prefetches one piece ahead."""

    def __init__(self, fabric: Fabric, source: PlainNodeId, opened: CheckpointOpened) -> None:
        self._fabric = fabric
        self._source = source
        self._checkpoint = opened.checkpoint
        self._files_left = len(opened.files)
        self._requests = 0
        self._answers = asyncio.Queue[msgspec.Struct | RpcFailure]()
        self._ask()

    async def next(self) -> CheckpointPiece:
        """The next piece. Raises RpcFailure."""
        answer = await self._answers.get()
        if isinstance(answer, RpcFailure):
            raise answer
        assert isinstance(answer, CheckpointPiece), "the catalog names the type of the answer"
        self._files_left -= answer.sha256 is not None
        self._ask()
        return answer

    def _ask(self) -> None:
        if self._files_left:
            request = ReadCheckpoint(self._checkpoint, self._requests)
            self._requests += 1
            self._fabric.submit(
                self._source, request, self._answers.put_nowait, timeout_s=PIECE_TIMEOUT_S
            )
