"""Virtual time that advances when nothing else is left to do. A sleep of thirty days takes
milliseconds.

    idle? ──no──▶ continue, and check every 50 ms of virtual time
      └──yes──▶ find what is due first ─▶ jump to that time ─▶ wake it, and then everything that
                     │                          is due soon after, at its own time
                     └ nothing, and the test waits: StuckError

A jump has the effect of a suspended laptop: the wall clocks of all machines have moved, the
monotonic clocks have not. So periodic work of the nodes is not repeated 26 million times, and no
connection times out. Everything that uses the wall clock becomes due: timers of handlers, delayed
calls, retries, and timers (`asyncio.sleep`, `asyncio.timeout`) in the test and its services. All
become due in the order of their times, to the millisecond. The node's reaction then takes some
milliseconds.

*Idle* means that for a while no replica has applied a record, no service has sent or received data,
every partition has a leader, no call waits for one, the network is connected, and nothing is late.
Otherwise a sleep could end before a step that is still running.

Invariants: wall time never moves back. A jump never passes anything that is due.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection
from contextvars import Context
from datetime import UTC, datetime, timedelta
from typing import Final

from restate_node.runtime.simulated.hosts import Incarnation, SimClock
from restate_node.runtime.simulated.loop import SimLoop
from restate_node.runtime.waiters import Waiters
from restate_node.testing.timer_tracker import TimerTracker, failed_too_often

POLL_S: Final = 0.05
MARGIN_S: Final = 0.001
"""The margin for comparing times, since wall clocks have whole milliseconds."""
IDLE_POLLS: Final = 5
STUCK_POLLS: Final = 60
LEAP_MS_MIN: Final = 100
"""The shortest jump of the clock. Shorter waits pass without a jump."""

Activity = Callable[[], object]
OnStuck = Callable[[str], None]
"""Called with the reason when a test waits for something that cannot happen."""


class VirtualTime:
    """The virtual wall clock, and the code that advances it."""

    def __init__(
        self,
        loop: SimLoop,
        clock: SimClock,
        waits: TimerTracker,
        users: Collection[Incarnation],
        is_at_rest: Callable[[], bool],
        activity: Activity,
    ) -> None:
        self._loop = loop
        self._clock = clock
        self._waits = waits
        self._users = users
        """The processes of the test and its services. The collection may grow."""
        self._is_at_rest = is_at_rest
        self._activity = activity
        self._seen: object = None
        self._idle_polls = 0
        self._advancing = 0
        self._alarm: asyncio.TimerHandle | None = None
        self._waiters = Waiters()
        self.leaps = 0

    # ------------------------------------------------------------ for tests

    def unix_ms(self) -> int:
        """The time for nodes and handlers, in milliseconds since 1970."""
        return self._clock.unix_ms()

    def now(self) -> datetime:
        """The time for nodes and handlers."""
        return datetime.fromtimestamp(self.unix_ms() / 1000, UTC)

    async def advance(self, duration: timedelta | float) -> None:
        """Advance time by a duration (seconds or a timedelta). Everything that becomes due happens
        on the way.
        """
        seconds = duration.total_seconds() if isinstance(duration, timedelta) else duration
        target_ms = self.unix_ms() + int(seconds * 1000)
        self._advancing += 1
        try:
            await self.idle()
            while self.unix_ms() < target_ms:
                due_ms = self._due_ms()
                self._leap(target_ms if due_ms is None else min(due_ms, target_ms))
                await self.idle()
        finally:
            self._advancing -= 1

    async def idle(self) -> None:
        """Wait until nothing happens without time passing."""
        self._idle_polls = 0
        await self._waiters.wait()

    # ------------------------------------------------------------ for the cluster

    async def run(self, on_stuck: OnStuck) -> None:
        """Jump whenever nothing else is left to do, until cancelled. Runs outside of the simulated
        processes.
        """
        while True:
            self._ring()
            await asyncio.sleep(POLL_S)
            self._poll()
            if failures := self._give_up():
                on_stuck(failed_too_often(failures))
            if self._idle_polls < IDLE_POLLS:
                continue
            if self._waiters:
                # Tasks that wait for `idle` act before time jumps.
                self._waiters.wake()
                self._idle_polls = 0
                continue
            if self._advancing:
                continue
            due_ms = self._due_ms()
            if due_ms is not None:
                self._leap(due_ms)
            elif self._idle_polls >= STUCK_POLLS and not self._waits.are_throttled():
                self._idle_polls = 0
                on_stuck("nothing is running or due, but the test still waits")

    def _give_up(self) -> int:
        """The failure count of an invocation that should end the test now, or 0 if there is none.

        It is 0 while the test advances the time or has a timer, because the test may still remove
        the cause of the failures.
        """
        hopeless = [] if self._advancing else self._waits.hopeless()
        if not hopeless or self._loop.first_timer_of(self._users) is not None:
            return 0
        self._waits.given_up.update(hopeless)
        return hopeless[0].failures_in_step

    def _poll(self) -> None:
        seen = self._activity()
        is_late = self._waits.are_late(self.unix_ms())
        quiet = seen == self._seen and not is_late and self._is_at_rest()
        self._idle_polls = self._idle_polls + 1 if quiet else 0
        self._seen = seen

    def _due_ms(self) -> int | None:
        now_ms = self.unix_ms()
        due = [self._waits.earliest_ms(now_ms)]
        timer = self._loop.first_timer_of(self._users)
        if timer is not None:
            due.append(now_ms + int((timer - self._loop.time()) * 1000))
        return min((at for at in due if at is not None), default=None)

    def _leap(self, to_ms: int) -> None:
        distance_ms = to_ms - self.unix_ms()
        if distance_ms < LEAP_MS_MIN:
            return
        self.leaps += 1
        self._loop.trace(f"leap {distance_ms}ms")
        self._clock.offset_ms += distance_ms
        self._loop.hasten(self._users, distance_ms / 1000)
        self._ring()
        self._idle_polls = 0

    def _ring(self) -> None:
        """Wake everything that is due, and set an alarm for what is due before the next check."""
        if self._alarm is not None:
            self._alarm.cancel()
            self._alarm = None
        now_ms = self.unix_ms()
        self._waits.wakeup(now_ms)
        due_ms = self._waits.earliest_ms(now_ms)
        if due_ms is None or due_ms > now_ms + POLL_S * 1000:
            return
        # Without a process: otherwise the alarm would count as a timer of the test that calls
        # `advance`.
        delay_s = (due_ms - now_ms) / 1000 + MARGIN_S
        self._alarm = self._loop.call_later(delay_s, self._ring, context=Context())
