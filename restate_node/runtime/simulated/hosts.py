"""Processes on simulated machines, which can be paused and killed at any time.

Many nodes share one event loop. But each must be able to freeze (SIGSTOP, a long garbage
collection) or to vanish (kill -9, power cut) while the others go on. Cancelling its tasks would be
wrong, because that runs `finally` blocks, which do not run after kill -9. Instead every callback
knows its process:

    current_incarnation (a ContextVar) -> Handle.incarnation -> the loop runs, holds or drops it

Tasks, timers and done-callbacks inherit the context in which they were created, so everything that
a node starts carries the node's incarnation. The loop checks `life` before it runs a callback:

    RUNNING  run it    PAUSED, BUSY  keep it in `held`, in order, until later    DEAD  never run it

Work takes no time, unless `step_seconds` says how long a callback keeps the CPU busy. Then a
process that has run all that was ready is busy for a while, as a real loop is within a turn.

Invariants: an incarnation dies once, and a restart creates a new one; no code of a dead one runs,
not even `finally`. Ports must refuse calls of a dead incarnation themselves, because the callback
that was running when it died runs to its end. The loop drives this; the world decides when.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextvars import Context, ContextVar
from enum import Enum


class ProcessState(Enum):
    """The state of a simulated process, which decides whether the loop runs its callbacks."""

    RUNNING = "running"
    BUSY = "busy"
    PAUSED = "paused"
    DEAD = "dead"


class CrashKind(Enum):
    """How a process ended. Only other hosts notice the difference."""

    KILLED = "killed"
    """Only the process ends: the kernel lives on, and closes its connections."""
    POWER_LOST = "power-lost"
    """The machine stops: peers get no message, and data that was not on the disk is lost."""


DeathListener = Callable[[CrashKind], None]


class Incarnation:
    """One process of a host, from its start to its death."""

    __slots__ = (
        "_listeners",
        "context",
        "held",
        "host",
        "keeps_order",
        "life",
        "number",
        "step_seconds",
    )

    def __init__(self, host: str, number: int) -> None:
        self.host = host
        self.number = number
        self.life = ProcessState.RUNNING
        self.held: list[asyncio.Handle] = []
        self.step_seconds = 0.0
        self.keeps_order = False
        """Whether the process's tasks start in order, as with asyncio. The replay of a user's
        handler needs that."""
        self._listeners: list[DeathListener] = []
        # A new context: a process inherits no context variables from the code that started it.
        self.context = Context()
        self.context.run(current_incarnation.set, self)

    def __repr__(self) -> str:
        return f"{self.host}#{self.number}"

    @property
    def alive(self) -> bool:
        return self.life is not ProcessState.DEAD

    def at_death(self, listener: DeathListener) -> None:
        """Call `listener` when this process dies, outside of the process's context.

        Ports use this to release what the process held.
        """
        self._listeners.append(listener)

    def pause(self) -> None:
        """Hold all callbacks of the process while time goes on. No effect on a dead process."""
        if self.alive:
            self.life = ProcessState.PAUSED

    def work(self) -> None:
        """Mark the process busy until `resume`, to simulate the CPU time of its last callbacks."""
        if self.life is ProcessState.RUNNING:
            self.life = ProcessState.BUSY

    def resume(self, after: ProcessState) -> list[asyncio.Handle]:
        """Let the process run again if it is in the state `after`.

        Returns the callbacks that were held back meanwhile, for the loop to run.
        """
        if self.life is not after:
            return []
        self.life = ProcessState.RUNNING
        held, self.held = self.held, []
        return held

    def die(self, death: CrashKind) -> list[asyncio.Handle]:
        """End the process permanently.

        Returns the held callbacks, which the loop drops. Idempotent.
        """
        if not self.alive:
            return []
        self.life = ProcessState.DEAD
        held, self.held = self.held, []
        listeners, self._listeners = self._listeners, []
        for listener in listeners:
            listener(death)
        return held


current_incarnation: ContextVar[Incarnation | None] = ContextVar(
    "current_incarnation", default=None
)
"""The process whose code is running. None for the world: network, nemesis, workloads, checkers."""


START_UNIX_MS = 1_750_000_000_000
"""The wall time at which a run begins."""


class SimClock:
    """Clock of one host: virtual time plus an offset that a nemesis may move.

    Only wall time is skewed. Timers of all hosts run at the same rate, since a drift of some
    parts per million is drowned by the pauses that the nemesis injects anyway.
    """

    __slots__ = ("_loop", "_start_unix_ms", "offset_ms")

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        offset_ms: int = 0,
        start_unix_ms: int = START_UNIX_MS,
    ) -> None:
        self._loop = loop
        self._start_unix_ms = start_unix_ms
        self.offset_ms = offset_ms

    def unix_ms(self) -> int:
        return self._start_unix_ms + int(self._loop.time() * 1000) + self.offset_ms

    def monotonic(self) -> float:
        return self._loop.time()
