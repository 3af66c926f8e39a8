"""Keeps the stream text that a handler writes between its steps in order with the steps' own text.

A replay writes that text again, but not that of the steps around it. So it is cut into passages
with the same names in each attempt. The next result of a step keeps those that have ended, and the
leader skips a passage that it has kept.

Invariant: a passage ends before a later step writes to its part.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from restate_node.client.streams.chunk_batcher import ChunkBatcher


class HandlerText:
    """Batches the stream text that one attempt writes outside of steps.

    It belongs to the loop of the handler.
    """

    def __init__(self) -> None:
        self._open: dict[str, tuple[int, ChunkBatcher]] = {}
        """The open passage of each part, with the number of steps that had begun before it."""
        self._changing = asyncio.Lock()

    async def write(
        self, part: str, steps: int, chunks: list[bytes], begin: Callable[[], ChunkBatcher]
    ) -> None:
        """Add chunks that the handler writes after it has begun `steps` steps.

        Raises StreamError.
        """
        async with self._changing:
            if part in self._open and self._open[part][0] != steps:
                await self._end(part)
            if part not in self._open or self._open[part][1].is_closed:
                self._open[part] = steps, begin()
            for chunk in chunks:
                await self._open[part][1].write(chunk)

    async def end(self, part: str, before_step: int | None = None) -> None:
        """End the handler's open text in this stream part. Raises StreamError.

        Text that was begun after step number `before_step` stays open.
        """
        if part in self._open:
            async with self._changing:
                if part in self._open and (
                    before_step is None or self._open[part][0] <= before_step
                ):
                    await self._end(part)

    async def _end(self, part: str) -> None:
        _, batcher = self._open[part]
        try:
            if not batcher.is_closed:
                await batcher.end()
        finally:
            batcher.close()
            del self._open[part]
