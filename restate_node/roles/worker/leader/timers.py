"""Fires the timers of a partition, at its leader.

    first rows of the timer table ─▶ due? ─▶ propose FireTimer, once ─▶ applied: the row is gone
                                 └─▶ sleep until the first is due, or an earlier one is set

All timers are in the table. In memory are only the timers that were proposed and are not applied
yet, so that none is proposed twice. A timer never fires early by the clock of the cluster.

While the cluster is on hold, no timer fires. So schedules and rate limits continue afterwards as
they do after an outage.

For the timer of a schedule, the leader proposes its next step instead
(`roles.worker.leader.schedules`).
"""

from __future__ import annotations

import asyncio
from typing import Final

from restate_node.protocol.partition.timer_table import Timer, first_timers
from restate_node.roles.worker.leader.schedules import Schedules
from restate_node.roles.worker.leader.term import Term
from restate_node.roles.worker.leader.timer_window import TimerWindow
from restate_node.roles.worker.replica.partition_store import PartitionStore
from restate_node.runtime.ports import Clock
from restate_node.runtime.watch import Watch
from restate_node.types.execution.invocations import partition_key_of_id
from restate_node.types.execution.timers import TimerKind
from restate_node.types.wal import FireTimer

FIRST_ROWS: Final = 8
"""Most scans find few due timers, and a rate limit causes a hundred scans a second."""
ROWS_MAX: Final = 64
"""Also the limit for timers on their way, if the node's `TimerWindow` has room for them."""
STEPS_MAX: Final = 16
"""Steps of schedules in one scan. Each takes up to a millisecond."""
SLEEP_MAX_S: Final = 10.0
"""Wall clocks jump: look again now and then."""
FULL_PAUSE_S: Final = 0.05
"""Until there may be room in the log again."""


class Timers:
    """Fires the timers during one term."""

    def __init__(
        self,
        store: PartitionStore,
        term: Term,
        clock: Clock,
        schedules: Schedules,
        is_held: Watch[bool],
        window: TimerWindow,
    ) -> None:
        self._window = window
        self._is_held = is_held
        self._schedules = schedules
        self._store = store
        self._term = term
        self._clock = clock
        self._proposed: set[bytes] = set()
        self._look = asyncio.Event()
        self._next_ms: int | None = None
        self._is_late = False

    @property
    def is_late(self) -> bool:
        """Whether a timer was due at the last scan. It stays in the table until applied."""
        return self._is_late

    @property
    def next_ms(self) -> int | None:
        """The time of the first timer that was not yet due at the last scan, or None."""
        return self._next_ms

    def set(self, at_ms: int) -> None:
        """A timer was set."""
        if self._next_ms is None or at_ms < self._next_ms:
            self._look.set()

    def applied(self) -> None:
        """Records were applied; timers among them are gone."""
        if self._proposed:
            self._look.set()

    async def run(self) -> None:
        """Fire timers until cancelled. Cancellation-safe: unproposed ones stay in the table."""
        try:
            while True:
                await self._scan_and_wait()
        finally:
            self._window.leave(self)

    async def _scan_and_wait(self) -> None:
        if self._is_held.value:
            await self._is_held.until(lambda is_held: not is_held)
        self._look.clear()
        pause_s = self._propose_due()
        try:
            async with asyncio.timeout(pause_s):
                await self._look.wait()
        except TimeoutError:
            pass

    def _scan(self, now_ms: int) -> list[Timer]:
        """The first timers, as many as may be on their way. Forgets those that were applied."""
        rows = FIRST_ROWS
        timers = first_timers(self._store, rows)
        if len(timers) == rows and timers[-1].at_ms <= now_ms:
            rows = min(ROWS_MAX, self._window.share_of(self))
        else:
            self._window.leave(self)
        if (read := max(rows, len(self._proposed))) > FIRST_ROWS:  # The share may have shrunk.
            timers = first_timers(self._store, read)
        self._proposed &= {timer.key for timer in timers}
        return timers[:rows]

    def _propose_due(self) -> float | None:
        """Propose the due timers. Returns how long to wait, or None if no timer is left."""
        now_ms = self._clock.unix_ms()
        timers = self._scan(now_ms)
        self._next_ms = None
        self._is_late = bool(timers) and timers[0].at_ms <= now_ms
        steps = 0
        for timer in timers:
            if timer.at_ms > now_ms:
                self._next_ms = timer.at_ms
                return min(SLEEP_MAX_S, (timer.at_ms - now_ms) / 1000 + 0.001)
            if self._term.is_full or steps >= STEPS_MAX:
                return FULL_PAUSE_S
            if timer.key in self._proposed:
                continue
            self._proposed.add(timer.key)
            is_step = timer.kind is TimerKind.SCHEDULE
            steps += is_step
            command = self._schedules.step(timer, now_ms) if is_step else FireTimer(timer.key)
            self._term.propose(partition_key_of_id(timer.invocation), command)
        return SLEEP_MAX_S if self._proposed else None
