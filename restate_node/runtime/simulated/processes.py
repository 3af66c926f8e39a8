"""A simulated `Coprocess`, which is a task of its parent."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any, TypeAlias

from restate_node.runtime.processes import ProcessEnded

CoprocessProgram: TypeAlias = Callable[
    [asyncio.StreamReader, Callable[[bytes], None]], Coroutine[Any, Any, None]
]
"""Runs in the coprocess. It reads from the first argument, and writes with the second."""


class SimCoprocess:
    """A `Coprocess` that runs as a task of its parent."""

    def __init__(self, program: CoprocessProgram) -> None:
        self._input, self._output = asyncio.StreamReader(), asyncio.StreamReader()
        self._task = asyncio.create_task(program(self._input, self._output.feed_data))
        self._task.add_done_callback(lambda _: self._output.feed_eof())

    @property
    def is_alive(self) -> bool:
        return not self._task.done()

    async def send(self, data: bytes) -> None:
        if not self.is_alive:
            raise ProcessEnded
        self._input.feed_data(data)

    async def receive(self, count: int) -> bytes:
        try:
            return await self._output.readexactly(count)
        except asyncio.IncompleteReadError:
            raise ProcessEnded from None

    async def close(self) -> None:
        self._task.cancel()
        await asyncio.wait([self._task])
