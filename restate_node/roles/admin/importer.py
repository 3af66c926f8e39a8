"""Passes the records of an import to the leaders, and collects the digests of their rows.

Drives `protocol.importing.validation`. A batch is safe to repeat, also if a part of it was applied.
"""

from __future__ import annotations

import asyncio
from typing import Final

from restate_node.cluster.metadata.cache import MetadataCache
from restate_node.cluster.partition_client import PartitionClient
from restate_node.protocol.cluster_format import cluster_format
from restate_node.protocol.importing.digests import Tally
from restate_node.protocol.importing.validation import objection
from restate_node.runtime.task_center import task_group
from restate_node.types.data_format import Feature
from restate_node.types.ids import PartitionId
from restate_node.types.messages.imports import (
    ClusterDigests,
    DigestCursor,
    DigestPage,
    DigestRows,
    ImportBatch,
    ImportRecord,
    ImportRecords,
    RecordsApplied,
)
from restate_node.wire import journal_codec

DIGEST_PAGES_MAX: Final = 64
"""How many pages of the leaders make one answer."""
CHECKS_PER_TURN: Final = 32


class ImportRefused(Exception):
    """The cluster takes no such records now. Nothing was written."""


class InvalidRecord(Exception):
    """A record of the batch is malformed. Nothing was written."""


class Importer:
    """Imports batches, and reads digests. Methods raise ImportRefused and LeaderTimeout."""

    def __init__(self, metadata: MetadataCache, calls: PartitionClient) -> None:
        self._metadata = metadata
        self._calls = calls

    async def apply(self, batch: ImportBatch) -> None:
        """Return when each leader has applied its records. Raises InvalidRecord."""
        self._require_format()
        if self._metadata.nodes.value.held_since_ms != batch.held_since_ms:
            raise ImportRefused("the cluster is not in the hold in which the import has begun")
        shares: dict[PartitionId, list[ImportRecord]] = {}
        for number, (key, command) in enumerate(batch.records, 1):
            if reason := objection(journal_codec, key, command):
                raise InvalidRecord(f"record {number} of the request: {reason}")
            if (partition := self._metadata.partition_table.value.partition_of(key)) is None:
                raise ImportRefused("the cluster has no partitions yet")
            shares.setdefault(partition.id, []).append((key, command))
            if number % CHECKS_PER_TURN == 0:
                await asyncio.sleep(0)
        for records in shares.values():
            if reason := self._calls.no_room(records[0][0]):
                raise ImportRefused(reason)
        try:
            async with task_group() as group:
                for records in shares.values():
                    group.create_task(self._send(records))
        except ExceptionGroup as failures:
            raise failures.exceptions[0] from None

    async def digests(self, cursor: DigestCursor) -> ClusterDigests:
        """Hash the next rows of the cluster."""
        self._require_format()
        partitions = self._metadata.partition_table.value.partitions
        tally, number, start = Tally(), cursor.partition, cursor.start
        for _ in range(DIGEST_PAGES_MAX):
            if (first := min((one for one in partitions if one >= number), default=None)) is None:
                return ClusterDigests(tally.digests, None)
            request = DigestRows(first, start)
            key = partitions[first].key_range.start
            page = await self._calls.call(key, lambda _, request=request: request, DigestPage)
            tally.merge(page.digests)
            number, start = (first + 1, b"") if page.next is None else (first, page.next)
        return ClusterDigests(tally.digests, DigestCursor(number, start))

    async def _send(self, records: list[ImportRecord]) -> None:
        key, _ = records[0]
        await self._calls.call(key, lambda number: ImportRecords(number, records), RecordsApplied)

    def _require_format(self) -> None:
        if cluster_format(self._metadata.nodes.value) < Feature.IMPORTS.since:
            raise ImportRefused("an import needs release 0.16.0 on all nodes: upgrade the others")
