"""`Processes` of a simulated host. Each child is an incarnation of its own, so a fault can kill it
alone. It has the host of its parent, so faults of the network strike both.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any, TypeAlias

from restate_node.runtime.ports import Transport
from restate_node.runtime.simulated.hosts import Incarnation
from restate_node.runtime.simulated.loop import SimLoop
from restate_node.runtime.simulated.network import SimNetwork

ChildProgram: TypeAlias = Callable[[Incarnation, Transport, int], Coroutine[Any, Any, None]]
"""Runs in the child. The last argument is the seed."""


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
