"""Keeps one child process running: starts it, watches it, kills it if it hangs, and replaces it.

    ┌▶ start ─▶ run, beside one check after another ─▶ end ─▶ pause ┐
    └───────────────────────────────────────────────────────────────┘

The pause grows while children end before they have served. The owner says how a child is started
and checked; `node.members.supervisor` does that for further members.

Invariants: at most one child runs at a time, and none outlives `keep`.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from enum import Enum, auto
from random import Random
from typing import Final, Protocol

from structlog.typing import FilteringBoundLogger

from restate_node.types.backoff import Backoff

RESTART: Final = Backoff(first_s=0.1, longest_s=30.0)
SILENT_S_MAX: Final = 60.0
CHECK_S_MAX: Final = 2.5
"""The longest time that counts for one check. A longer check means that the parent itself did not
run."""


class ChildState(Enum):
    """The result of one check."""

    SILENT = auto()
    STARTING = auto()
    SERVING = auto()


class SupervisedProcess(Protocol):
    """The interface of a child process that a `Supervisor` watches."""

    async def run(self) -> str | None:
        """Wait until the process ends, and return a description of its exit.

        Returns None if its owner expected the exit. Cancellation stops the process.
        """
        ...

    async def check(self) -> ChildState:
        """Wait for the next health check, and run it. Both together take at most `CHECK_S_MAX`."""
        ...

    def kill(self) -> None:
        """End the process at once. Idempotent."""
        ...


class Supervisor:
    """Keeps one child process running. `noun` begins the log events, as in `member ended`."""

    def __init__(self, noun: str, logger: FilteringBoundLogger, rng: Random) -> None:
        self._noun = noun
        self._logger = logger
        self._rng = rng
        self._failed_starts = 0

    async def keep(self, start: Callable[[], Awaitable[SupervisedProcess | None]]) -> None:
        """Start a child with `start`, and restart it whenever it ends, until `start` returns None.

        `start` may raise OSError, and is then retried.
        """
        while True:
            self._failed_starts += 1  # until the child serves
            try:
                child = await start()
            except OSError as error:
                self._logger.warning(f"{self._noun} not started", reason=str(error))
            else:
                if child is None:
                    return
                await self._run(child)
            await asyncio.sleep(RESTART.pause_s(self._failed_starts, self._rng))

    async def _run(self, child: SupervisedProcess) -> None:
        async with asyncio.TaskGroup() as group:
            watching = group.create_task(self._watch(child))
            reason = await child.run()
            watching.cancel()
        if reason is not None:
            self._logger.warning(f"{self._noun} ended", reason=reason)

    async def _watch(self, child: SupervisedProcess) -> None:
        now, silent_s = asyncio.get_running_loop().time, 0.0
        while silent_s < SILENT_S_MAX:
            began_s = now()
            state = await child.check()
            if state is ChildState.SILENT:
                silent_s += min(now() - began_s, CHECK_S_MAX)
            else:
                silent_s = 0.0
            if state is ChildState.SERVING:
                self._failed_starts = 0
        self._logger.warning(f"{self._noun} does not answer: killing it")
        child.kill()
