"""The leader's part in ingestion: writes batches to the log, and drains the backlogs.

    IngestBatch ─▶ log ─▶ answer           backlog ─▶ room? ─▶ turn ─▶ propose DrainBacklog
                    └─ a burst, or no room ─▶ ┘

Producers can send much faster than handlers run. The surplus waits in rows, so it takes no memory,
and calls of other clients do not queue behind it in the log. Producers take turns.

Drives `protocol.partition.commands.ingest`.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import Final

from restate_node.protocol.partition.backlog_table import next_producer, read_backlog
from restate_node.roles.worker.context import WorkerContext
from restate_node.roles.worker.invoker.invoker import Invoker
from restate_node.roles.worker.leader.term import Term
from restate_node.roles.worker.replica.partition_store import PartitionStore
from restate_node.types import wal
from restate_node.types.messages.ingestion import IngestBatch
from restate_node.types.partitions import Partition

BACKLOG_BYTES_MAX: Final = 64 * 1024 * 1024
"""The limit for the backlog of one producer in one partition."""
QUEUED_RUNS_MAX: Final = 256
"""The limit for one partition. Each run that waits for the invoker takes memory."""
RUNNING_MAX: Final = 10_000
"""The limit for the node. Its other slots stay free for other clients."""
ROOM_PAUSE_S: Final = 0.05
TURN_S_MAX: Final = 1.0
"""A partition whose log is unavailable must not keep the turn."""


class Backlogs:
    """The backlogs of a partition, during one term."""

    def __init__(
        self,
        partition: Partition,
        store: PartitionStore,
        term: Term,
        invoker: Invoker,
        context: WorkerContext,
    ) -> None:
        self._key = partition.key_range.start
        self._store = store
        self._term = term
        self._invoker = invoker
        self._slots = context.services.slots
        self._pace = context.drain_pace
        self.grew = asyncio.Event()
        self.drained = asyncio.Event()

    def admit(self, batch: IngestBatch) -> wal.Ingest | None:
        """The record to write; None while the producer's backlog is full."""
        if read_backlog(self._store, batch.producer).size_bytes >= BACKLOG_BYTES_MAX:
            return None
        if batch.is_burst:
            self._pace.note_burst()
        return wal.Ingest(batch.producer, batch.calls, batch.is_burst or not self._has_room)

    async def run(self) -> None:
        """Drain the backlogs, until cancelled."""
        producer = None
        while True:
            self.grew.clear()
            producer = next_producer(self._store, after=producer or b"")
            if producer is None:
                await self.grew.wait()
            else:
                await self._drain(producer)

    async def _drain(self, producer: bytes) -> None:
        while not self._has_room:  # noqa: ASYNC110, its three parts have no events
            await asyncio.sleep(ROOM_PAUSE_S)
        async with self._pace.turn():
            self.drained.clear()
            self._term.propose(self._key, wal.DrainBacklog(producer))
            with suppress(TimeoutError):
                async with asyncio.timeout(TURN_S_MAX):
                    await self.drained.wait()
        await self.drained.wait()

    @property
    def _has_room(self) -> bool:
        return (
            self._invoker.queued_count < QUEUED_RUNS_MAX
            and self._slots.running_count < RUNNING_MAX
            and not self._term.is_full
        )
