"""The child processes of a node.

    ChildProcess    a further member: parent and child reach each other through their `Transport`
    Coprocess       a program that computes for its parent, and has only a stream of bytes to it

`runtime.real.processes` implements both, and `runtime.simulated.processes` the second. In the
simulator, each member is a machine of its own.

Invariant: no child outlives its parent, however the parent ends.
"""

from __future__ import annotations

from typing import Protocol


class ChildProcess(Protocol):
    """A handle on one child process of the node."""

    @property
    def address(self) -> str:
        """The address at which the parent's transport reaches this child."""
        ...

    async def run(self) -> str:
        """Wait until the process ends, and return a description of its exit. Call it once.

        Cancellation asks the process to stop, and kills it if that takes too long.
        """
        ...

    def kill(self) -> None:
        """End the process at once. Idempotent."""
        ...


class ProcessEnded(Exception):
    """The coprocess has ended. Close it. The message is the likely cause, or empty."""


class Coprocess(Protocol):
    """One process, and the stream to it. One task may send while another receives. After either
    was cancelled, the position in the stream is unknown.
    """

    @property
    def is_alive(self) -> bool:
        """Whether the process is running."""
        ...

    async def send(self, data: bytes) -> None:
        """Write the bytes, and wait while the process does not read. Raises ProcessEnded."""
        ...

    async def receive(self, count: int) -> bytes:
        """Read exactly this many bytes. Raises ProcessEnded."""
        ...

    async def close(self) -> None:
        """Kill the process, and wait until its memory is free. Idempotent."""
        ...
