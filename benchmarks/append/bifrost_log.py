"""A log of our nodes, as the cases see it."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import suppress
from dataclasses import dataclass
from typing import Final

from benchmarks.append.load import Submit
from restate_node.bifrost.errors import LogUnavailable
from restate_node.bifrost.log import Bifrost
from restate_node.protocol.log.read_cursor import RecordRun
from restate_node.types.ids import LogId
from restate_node.types.log.offsets import Lsn

READ_BYTES_MAX: Final = 1024 * 1024
TRIM_RETRIES_MAX: Final = 10


@dataclass(frozen=True, slots=True)
class BifrostLog:
    """Implements `world.Log`. Positions are LSNs."""

    bifrost: Bifrost
    id: LogId
    submit: Submit

    async def tail(self) -> Lsn:
        return (await self.bifrost.find_tail(self.id)).tail.lsn

    async def read(self, first: int) -> AsyncIterator[bytes]:
        reader, tail = self.bifrost.reader(self.id, Lsn(first)), await self.tail()
        while reader.position < tail:
            for delivery in await reader.next(READ_BYTES_MAX):
                if isinstance(delivery, RecordRun):
                    yield delivery.batch.body

    async def trim(self, before: int) -> None:
        """Retry as a leader does: log servers have only a second to confirm a trim."""
        for _ in range(TRIM_RETRIES_MAX):
            with suppress(LogUnavailable):
                await self.bifrost.trim(self.id, Lsn(before - 1))
                return
        await self.bifrost.trim(self.id, Lsn(before - 1))
