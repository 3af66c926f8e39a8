"""The only writer of chains on this node. It joins edits into one new version of the logs object.

    add, extend, seal, trim prefix ─▶ queue ─▶ apply_edits ─▶ compare-and-swap ─▶ cache ─▶ answers

Twenty-four partitions that start together, or lose a node together, edit twenty-four chains. Every
node fetches every version, so these edits share one version. A lost race is not an error: the edits
are applied to the winning version, and the outcome of each edit tells whether it still applied.

Each attempt writes all chains, and of many nodes that try at once only one wins. So a node that
keeps losing pauses for a random multiple of the time that an attempt takes.
"""

from __future__ import annotations

import asyncio
from random import Random
from typing import Final, TypeAlias

import structlog

from restate_node.bifrost.errors import LogUnavailable
from restate_node.cluster.metadata.cache import MetadataCache
from restate_node.cluster.metadata.client import MetadataClient
from restate_node.cluster.metadata.errors import MetadataError, PreconditionNotMet
from restate_node.protocol.log.chain import Edit, EditedLogs, EditOutcome, apply_edits
from restate_node.types.backoff import pause_after_lost_race_s
from restate_node.types.cluster.metadata import MetadataKind
from restate_node.types.cluster.metadata_kv import DoesNotExist, MatchesVersion, VersionedValue
from restate_node.types.ids import INVALID_VERSION
from restate_node.types.log.chains import Logs
from restate_node.wire.logs import decode_logs, encode_logs
from restate_node.wire.metadata_keys import LOGS_KEY
from restate_node.wire.storage_codec import CodecError

logger = structlog.get_logger(__name__)

QUEUED_EDITS_MAX: Final = 100_000

_Queued: TypeAlias = "tuple[Edit, asyncio.Future[EditOutcome]]"


class ChainWriter:
    """Applies edits to the log chains in the metadata store. `run` is its task."""

    def __init__(
        self, metadata: MetadataCache, client: MetadataClient, rng: Random | None = None
    ) -> None:
        self._rng = rng or Random(0)
        self._metadata = metadata
        self._client = client
        self._queue: list[_Queued] = []
        self._stopped = False
        self._wake = asyncio.Event()

    async def edit(self, edit: Edit) -> EditOutcome:
        """Apply an edit. When this returns, the cache contains the result. Raises LogUnavailable.

        Cancellation is safe: the edit may still be applied, but each edit names the state that it
        expects.
        """
        if len(self._queue) >= QUEUED_EDITS_MAX:
            # While the metadata store is slow, the queue would grow without limit.
            raise LogUnavailable("too many log chain updates are pending; try again")
        if self._stopped:
            # No task reads the queue any more, so the caller would wait forever.
            raise LogUnavailable("log chain update failed: this node is stopping")
        answer: asyncio.Future[EditOutcome] = asyncio.get_running_loop().create_future()
        self._queue.append((edit, answer))
        self._wake.set()
        return await answer

    async def refresh(self) -> None:
        """Read the chains from the metadata store into the cache. Raises LogUnavailable."""
        self._install(await self._read())

    async def run(self) -> None:
        """Run until cancelled. Waiting and later callers of `edit` then get LogUnavailable."""
        try:
            while True:
                await self._wake.wait()
                # A clear after the commit would lose the wake-up of an edit that came during it.
                self._wake.clear()
                batch, self._queue = self._queue, []
                batch = [queued for queued in batch if not queued[1].done()]
                if batch:
                    await self._commit(batch)
        finally:
            self._stopped = True
            _fail_edits(self._queue, "this node is stopping")

    async def _commit(self, batch: list[_Queued]) -> None:
        try:
            result = await self._compare_and_swap([edit for edit, _ in batch])
        except (MetadataError, LogUnavailable) as error:
            _fail_edits(batch, str(error))
            return
        except BaseException:
            _fail_edits(batch, "this node is stopping")
            raise
        for (_, answer), outcome in zip(batch, result.outcomes, strict=True):
            if not answer.done():
                answer.set_result(outcome)

    async def _compare_and_swap(self, edits: list[Edit]) -> EditedLogs:
        """Write the edits to the metadata store with compare-and-swap.

        The first try starts from the cached chains. If that writes no new version, it reads the
        chains from the store and repeats.
        """
        logs = self._metadata.logs.value
        result = apply_edits(logs, edits)
        loop = asyncio.get_running_loop()
        fresh, lost, began = False, 0, loop.time()
        while True:
            if result.logs.version > logs.version and await self._write(logs, result.logs):
                # Applied once more, the edits would report a mismatch with their own result.
                return result
            # A stale cache could reject an edit that is valid, or take it for done.
            if fresh and result.logs.version == logs.version:
                return result
            if fresh:
                lost += 1
                await asyncio.sleep(pause_after_lost_race_s(lost, loop.time() - began, self._rng))
            began = loop.time()
            logs, fresh = await self._read(), True
            # Callers act on a rejection with the cached chains. Stale ones would repeat the edit.
            self._install(logs)
            result = apply_edits(logs, edits)

    async def _write(self, former: Logs, logs: Logs) -> bool:
        """Store the new version of the logs object. Return False if another node wrote it first."""
        precondition = (
            MatchesVersion(former.version) if former.version > INVALID_VERSION else DoesNotExist()
        )
        blob = encode_logs(logs)
        try:
            await self._client.put(LOGS_KEY, VersionedValue(logs.version, blob), precondition)
        except PreconditionNotMet:
            return False
        self._metadata.install(MetadataKind.LOGS, logs, blob)
        return True

    async def _read(self) -> Logs:
        try:
            value = await self._client.get(LOGS_KEY)
        except MetadataError as error:
            raise LogUnavailable(f"log chains cannot be read: {error}") from None
        if value is None:
            raise LogUnavailable("the cluster is not provisioned yet")
        try:
            return decode_logs(value.data)
        except CodecError as error:
            raise LogUnavailable(
                f"log chains in the metadata store are malformed: {error}"
            ) from None

    def _install(self, logs: Logs) -> None:
        self._metadata.install(MetadataKind.LOGS, logs, logs.origin)


def _fail_edits(queued: list[_Queued], reason: str) -> None:
    for _, answer in queued:
        if not answer.done():
            answer.set_exception(LogUnavailable(f"log chain update failed: {reason}"))
