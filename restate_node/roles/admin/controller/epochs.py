"""The controller's copy of every partition's epoch metadata, and its only way to change it.

    read    metadata store ─▶ copy           at the start, every few seconds, when found to be old
    commit  decision ─▶ transition ─▶ compare-and-swap ─▶ copy

Operators and leaders change the same objects. If another writer was faster, the compare-and-swap
fails, and the controller reads and decides again; it never overwrites a change. The number of
parallel requests is limited, because a cluster may have thousands of partitions and one metadata
leader.

Invariant: the copy of a partition never goes back to an older version.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Collection, Sequence
from typing import Final, TypeVar, assert_never

import msgspec
import structlog

from restate_node.cluster.metadata.client import MetadataClient
from restate_node.cluster.metadata.errors import (
    MetadataRejected,
    MetadataUnavailable,
    PreconditionNotMet,
)
from restate_node.protocol.controller.placement import (
    CompleteReconfiguration,
    ReconfigurePartition,
    SetInitialReplicas,
)
from restate_node.runtime.ports import Clock
from restate_node.types.cluster.metadata_kv import DoesNotExist, MatchesVersion, VersionedValue
from restate_node.types.ids import INVALID_VERSION, PartitionId
from restate_node.types.partitions import EpochMetadata
from restate_node.wire.metadata_keys import epoch_metadata_key
from restate_node.wire.partitions import decode_epoch_metadata, encode_epoch_metadata
from restate_node.wire.storage_codec import CodecError

logger = structlog.get_logger(__name__)

CONCURRENT_REQUESTS_MAX: Final = 16

Placement = SetInitialReplicas | ReconfigurePartition | CompleteReconfiguration
Item = TypeVar("Item")
Result = TypeVar("Result")


class CachedEpoch(msgspec.Struct, frozen=True):
    """The last known epoch metadata of a partition. Empty if the store has none."""

    metadata: EpochMetadata | None
    blob: bytes


class EpochCache:
    """The controller's copies of epoch metadata.

    A node that is not the controller drops them, because they become outdated.
    """

    def __init__(self, store: MetadataClient, clock: Clock) -> None:
        self._store = store
        self._clock = clock
        self._known: dict[PartitionId, CachedEpoch] = {}
        self.outdated: set[PartitionId] = set()
        """The partitions whose copy was found to be older than the store's, and must be read
        again."""
        self._malformed: set[PartitionId] = set()

    def known(self, partition: PartitionId) -> CachedEpoch | None:
        """The cached epoch metadata of a partition.

        None if it was never read or is malformed. The controller must not change it then.
        """
        return self._known.get(partition)

    def metadata(self) -> dict[PartitionId, EpochMetadata]:
        """The copies of the partitions that have epoch metadata."""
        return {p: known.metadata for p, known in self._known.items() if known.metadata is not None}

    def forget(self) -> None:
        """Drop all copies."""
        self._known = {}
        self.outdated = set()
        self._malformed = set()

    def unread(self, partitions: Collection[PartitionId]) -> list[PartitionId]:
        """The partitions whose epoch metadata was never read.

        Malformed objects are left out: they are read again in the next full round.
        """
        return [p for p in partitions if p not in self._known and p not in self._malformed]

    async def read(self, partitions: Collection[PartitionId]) -> bool:
        """Read the partitions' epoch metadata into the cache. Returns whether anything is new.

        Raises MetadataUnavailable. Cancellation-safe: each object is cached whole.
        """
        return any(await _for_each(sorted(partitions), self._read))

    async def commit(
        self, decisions: Sequence[Placement], took_effect: Callable[[Placement], None]
    ) -> bool:
        """Carry out the decisions, and call `took_effect` for each that succeeds.

        Returns whether any succeeded.

        Raises MetadataUnavailable. Partitions that another writer has changed in between, or may
        have changed, are `outdated` afterwards.
        """

        async def one(decision: Placement) -> bool:
            done = await self._commit(decision)
            if done:
                took_effect(decision)
            return done

        return any(await _for_each(decisions, one))

    async def _read(self, partition: PartitionId) -> bool:
        value = await self._store.get(epoch_metadata_key(partition))
        self.outdated.discard(partition)
        if value is None:
            return self._learn(partition, CachedEpoch(None, b""))
        try:
            return self._learn(
                partition, CachedEpoch(decode_epoch_metadata(value.data), value.data)
            )
        except CodecError as error:
            logger.warning("epoch metadata malformed", partition=partition, reason=str(error))
            self._known.pop(partition, None)
            self._malformed.add(partition)
            return False

    async def _commit(self, decision: Placement) -> bool:
        partition = decision.partition
        before = self._known.get(partition)
        if before is None:
            return False
        after = _transition(before.metadata, decision, self._clock.unix_ms())
        blob = encode_epoch_metadata(after, partition)
        condition = (
            DoesNotExist() if before.metadata is None else MatchesVersion(before.metadata.version)
        )
        value = VersionedValue(after.version, blob)
        try:
            await self._store.put(epoch_metadata_key(partition), value, condition)
        except (PreconditionNotMet, MetadataUnavailable) as error:
            self.outdated.add(partition)
            if isinstance(error, PreconditionNotMet):
                return False
            raise
        except MetadataRejected as error:
            logger.warning("epoch metadata rejected", partition=partition, reason=str(error))
            self.outdated.add(partition)
            return False
        self._learn(partition, CachedEpoch(after, blob))
        return True

    def _learn(self, partition: PartitionId, found: CachedEpoch) -> bool:
        """Cache what was read, unless the cached copy is newer: reads may finish out of order."""
        known = self._known.get(partition)
        if known is not None and _version(found) <= _version(known):
            return False
        self._malformed.discard(partition)
        self._known[partition] = found
        return True


async def read_epochs(
    store: MetadataClient, partitions: Collection[PartitionId]
) -> dict[PartitionId, EpochMetadata]:
    """Read the epoch metadata of the partitions that are placed, for a plan or a report.

    Raises MetadataError, CodecError.
    """
    ordered = sorted(partitions)
    values = await _for_each([epoch_metadata_key(p) for p in ordered], store.get)
    found = zip(ordered, values, strict=True)
    return {p: decode_epoch_metadata(value.data) for p, value in found if value is not None}


def _version(known: CachedEpoch) -> int:
    return known.metadata.version if known.metadata is not None else INVALID_VERSION


def _transition(before: EpochMetadata | None, decision: Placement, now_ms: int) -> EpochMetadata:
    base = before or EpochMetadata(INVALID_VERSION)
    match decision:
        case SetInitialReplicas(wanted=wanted):
            return base.set_initial_current(wanted.replication, wanted.replica_set, now_ms)
        case ReconfigurePartition(wanted=wanted):
            return base.reconfigure(wanted.replication, wanted.replica_set, now_ms)
        case CompleteReconfiguration():
            return base.complete()
        case _:
            assert_never(decision)


async def _for_each(
    items: Sequence[Item], work: Callable[[Item], Awaitable[Result]]
) -> list[Result]:
    """Work on a limited number of items at once. Raises the first error after all have ended."""
    slots = asyncio.Semaphore(CONCURRENT_REQUESTS_MAX)

    async def one(item: Item) -> Result:
        async with slots:
            return await work(item)

    results = await asyncio.gather(*(one(item) for item in items), return_exceptions=True)
    for result in results:
        if isinstance(result, BaseException):
            raise result
    return [result for result in results if not isinstance(result, BaseException)]
