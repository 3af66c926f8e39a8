"""`Processes` of a simulated host. Each child is an incarnation of its own, so a fault can kill it
alone. It has the host of its parent, so faults of the network strike both.

A simulated `Coprocess` is a task of its parent.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any, TypeAlias

from restate_node.runtime.ports import Transport
from restate_node.runtime.processes import ProcessEnded
from restate_node.runtime.simulated.hosts import Incarnation
from restate_node.runtime.simulated.loop import SimLoop
from restate_node.runtime.simulated.network import SimNetwork

ChildProgram: TypeAlias = Callable[[Incarnation, Transport, int], Coroutine[Any, Any, None]]
"""Runs in the child. The last argument is the seed."""
CoprocessProgram: TypeAlias = Callable[
    [asyncio.StreamReader, Callable[[bytes], None]], Coroutine[Any, Any, None]
]
"""Runs in the coprocess. It reads from the first argument, and writes with the second."""


class SimProcesses:
    """The children of one incarnation."""

    def __init__(
        self,
        loop: SimLoop,
        network: SimNetwork,
        parent: Incarnation,
        program: ChildProgram,
        count: int,
    ) -> None:
        self.count = count
        self._loop = loop
        self._network = network
        self._parent = parent
        self._program = program
        self._started = 0
        self.children: dict[int, _SimChild] = {}
        """The newest child with each number."""

    def start(self, number: int, seed: int) -> _SimChild:
        """See `Processes.start`."""
        self._started += 1
        incarnation = Incarnation(self._parent.host, self._parent.number, self._started)
        address = f"process {number} of {incarnation.host}"
        program = self._program(incarnation, self._network.transport(incarnation, address), seed)
        child = self.children[number] = _SimChild(self._loop, incarnation, address, program)
        self._parent.at_death(lambda death: self._loop.kill(incarnation, death))
        return child


class _SimChild:
    """See `ChildProcess`."""

    def __init__(
        self,
        loop: SimLoop,
        incarnation: Incarnation,
        address: str,
        program: Coroutine[Any, Any, None],
    ) -> None:
        self.address = address
        self._loop = loop
        self._incarnation = incarnation
        self._ended = asyncio.Event()
        incarnation.at_death(lambda _: self._ended.set())
        self._task = loop.spawn(incarnation, program, address)
        self._task.add_done_callback(lambda _: self.kill())

    async def run(self) -> str:
        try:
            await self._ended.wait()
        finally:
            self.kill()
        return "exit code 0" if self._task.done() else "signal 9"

    def kill(self) -> None:
        self._loop.kill(self._incarnation)


class SimCoprocess:
    """See `Coprocess`."""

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
