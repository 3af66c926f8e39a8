"""Reads a log from the beginning. One reader per node process follows the tail. At the end of the
run, one more reader per node must reach the tail.
"""

from __future__ import annotations

import asyncio
from typing import Final

from restate_node.bifrost.errors import LogError
from restate_node.protocol.log.read_cursor import RecordRun, TrimGap
from restate_node.sim.history.events import ReadEnded, ReadStarted, RecordRead, TrimGapRead
from restate_node.sim.workloads.workload import LOG, WorkloadContext
from restate_node.sim.world import NodeIncarnation
from restate_node.types.log.offsets import OLDEST_LSN, Lsn
from restate_node.types.log.records import iterate

READ_BYTES_MAX: Final = 2_000
"""A small limit, so that a reader needs many steps."""
RETRY_SECONDS: Final = 0.2


class ReadingClient:
    """One reader, starting at LSN 1."""

    def __init__(self, life: NodeIncarnation) -> None:
        self._life = life
        self._reader = life.bifrost.reader(LOG, OLDEST_LSN)
        self._number = life.recorder.next_number()
        self.position = OLDEST_LSN
        life.record(ReadStarted, self._number, LOG, OLDEST_LSN)

    async def step(self) -> None:
        """Record the next deliveries."""
        for delivery in await self._reader.next(READ_BYTES_MAX):
            match delivery:
                case RecordRun(first, batch):
                    for lsn, record in enumerate(iterate(batch.body), first):
                        self._life.record(RecordRead, self._number, LOG, lsn, bytes(record))
                        self.position = Lsn(lsn + 1)
                case TrimGap(first, last):
                    self.position = Lsn(last + 1)
                    self._life.record(TrimGapRead, self._number, LOG, first, self.position)

    async def read_to_tail(self) -> None:
        """Find the tail, read everything below it, and record the end."""
        while True:
            try:
                tail = (await self._life.bifrost.find_tail(LOG)).tail.lsn
                break
            except LogError:
                await asyncio.sleep(RETRY_SECONDS)
        while self.position < tail:
            await self.step()
        self._life.record(ReadEnded, self._number, LOG, tail, True)


async def run(life: NodeIncarnation, stage: WorkloadContext) -> None:
    client = ReadingClient(life)
    while stage.writing:
        await client.step()


async def read_all(life: NodeIncarnation) -> None:
    """Run the last reader of a node."""
    await ReadingClient(life).read_to_tail()
