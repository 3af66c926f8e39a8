"""Appends to a log without a partition: bursts of small batches, with many in flight at once.

Every record is unique and names its writer.
"""

from __future__ import annotations

import asyncio
from typing import Final

from restate_node.bifrost.appender import Appender, OpenSegment
from restate_node.bifrost.errors import AppendFailed
from restate_node.sim.history.events import AppendAcknowledged, AppendDropped, AppendStarted
from restate_node.sim.workloads.recording_loglet import recorded
from restate_node.sim.workloads.sealing import seal_soon
from restate_node.sim.workloads.workload import LOG, WorkloadContext, pause
from restate_node.sim.world import NodeIncarnation
from restate_node.types.backoff import Backoff
from restate_node.types.ids import SegmentIndex
from restate_node.types.log.offsets import Lsn
from restate_node.types.log.records import pack

UNDER_WAY_MAX: Final = 24
BURST_MAX: Final = 4
BATCH_RECORDS_MAX: Final = 3
PAUSE_SECONDS: Final = 0.08
SEAL_PROBABILITY: Final = 0.04
STREAM_BATCHES: Final = 16
STREAM_PAUSE_SECONDS: Final = 0.0005
BACKOFF: Final = Backoff(0.01, 1.0)


class LogWriter:
    """The log writer of one node process."""

    def __init__(self, life: NodeIncarnation) -> None:
        self._life = life
        self._appender = Appender(LOG, self._reopen, life.rng, BACKOFF)
        self._under_way = 0
        self._written = 0

    async def run(self, stage: WorkloadContext) -> None:
        running = asyncio.ensure_future(self._appender.run())
        while stage.writing:
            if self._life.rng.random() < SEAL_PROBABILITY:
                await asyncio.gather(self._stream(), seal_soon(self._life, LOG))
            else:
                self._burst(self._life.rng.randint(1, BURST_MAX))
            await pause(self._life.rng, PAUSE_SECONDS)
        await running

    async def _stream(self) -> None:
        """Send a batch every half a millisecond, so that several groups are in flight."""
        for _ in range(STREAM_BATCHES):
            self._burst(1)
            await asyncio.sleep(STREAM_PAUSE_SECONDS)

    def _burst(self, batches: int) -> None:
        for _ in range(batches):
            if self._under_way < UNDER_WAY_MAX:
                self._append(self._life.rng.randint(1, BATCH_RECORDS_MAX))

    async def _reopen(self, failed: SegmentIndex | None) -> OpenSegment:
        return recorded(self._life, LOG, await self._life.bifrost.open_segment(LOG, failed))

    def _append(self, count: int) -> None:
        payloads = [f"{self._life.name}/{self._written + i}".encode() for i in range(count)]
        self._written += count
        self._under_way += 1
        for payload in payloads:
            self._life.record(AppendStarted, LOG, payload)
        self._appender.submit(pack(payloads), lambda result: self._ended(payloads, result))

    def _ended(self, payloads: list[bytes], result: Lsn | AppendFailed) -> None:
        self._under_way -= 1
        for index, payload in enumerate(payloads):
            if isinstance(result, AppendFailed):
                self._life.record(AppendDropped, LOG, payload, str(result))
            else:
                self._life.record(AppendAcknowledged, LOG, result + index, payload)


async def run(life: NodeIncarnation, stage: WorkloadContext) -> None:
    await LogWriter(life).run(stage)
