"""Child processes, as seen by the main process of a node.

A port with two implementations that pass one contract suite: `runtime.real.processes` and
`runtime.simulated.processes`. Parent and child reach each other through their `Transport`.

Invariant: no child outlives its parent, however the parent ends.
"""

from __future__ import annotations

from typing import Protocol


class ChildProcess(Protocol):
    """One process, from its start to its end."""

    @property
    def address(self) -> str:
        """Where the parent's transport reaches it."""
        ...

    async def run(self) -> str:
        """Wait until the process ends, and return how. Call it once. Cancellation asks the process
        to stop, and kills it if that takes too long.
        """
        ...

    def kill(self) -> None:
        """End the process at once. Idempotent."""
        ...


class Processes(Protocol):
    """Starts the children of one node. All of them run the same program."""

    @property
    def count(self) -> int:
        """How many may run at a time. Their numbers begin with 1."""
        ...

    def start(self, number: int, seed: int) -> ChildProcess:
        """Start a child, after its predecessor with this number has ended. All its random numbers
        come from `seed`. Raises OSError.
        """
        ...
