"""Keeps the rate of a task among jobs that have waited for a worker.

Flow control counts a job when it gives the job a slot. While no worker takes jobs, as in a deploy,
the jobs with a slot pile up, and the next worker would start them all at once. So only the jobs of
one second may wait for a worker. The others wait here, in their order.

Drives `protocol.invocation.jobs.StartWindow`.
"""

from __future__ import annotations

import asyncio
from collections import defaultdict
from typing import Final

from restate_node.protocol.invocation.jobs import StartWindow
from restate_node.protocol.partition.flow.rule_table import find_rule
from restate_node.protocol.partition.rows.tables import TableReader
from restate_node.runtime.ports import Clock
from restate_node.types.execution.rules import Rate

POLL_MS: Final = 250
"""The first job in line notices a changed rule within this time."""


class JobPacer:
    """Serves one leadership term. It knows a run by the asyncio task that calls it."""

    def __init__(self, store: TableReader, clock: Clock) -> None:
        self._store = store
        self._clock = clock
        self._lines = defaultdict[str, asyncio.Lock](asyncio.Lock)
        self._windows = defaultdict[str, StartWindow](StartWindow)
        self._passed: dict[object, StartWindow | None] = {}
        """The runs that have had their turn. None for those that have also reached a worker."""
        self.delayed = set[object]()
        """The tasks of the runs that wait for their turn."""

    async def wait_for_turn(self, scope: str) -> None:
        """Wait until the calling run may ask for a worker. A run waits only once."""
        run = asyncio.current_task()
        if run is None or run in self._passed or self._rate(scope) is None:
            return
        window, now_ms = self._windows[scope], self._clock.unix_ms
        self.delayed.add(run)
        try:
            async with self._lines[scope]:
                while pause_ms := window.pause_ms(self._rate(scope), now_ms()):  # noqa: ASYNC110
                    await asyncio.sleep(min(pause_ms, POLL_MS) / 1000)
        finally:
            self.delayed.remove(run)
        window.waiting += 1
        self._passed[run] = window
        run.add_done_callback(self._ended)

    def reached_worker(self) -> None:
        """Count the start of the calling run, if it has waited for its turn."""
        if (window := self._passed.get(run := asyncio.current_task())) is not None:
            self._passed[run] = None
            window.started(self._clock.unix_ms())

    def _ended(self, run: object) -> None:
        if (window := self._passed.pop(run)) is not None:
            window.waiting -= 1

    def _rate(self, scope: str) -> Rate | None:
        return find_rule(self._store, (scope,)).limits.rate
