"""Running a node on uvloop (without it, on asyncio's loop), and noticing when something holds the
loop.

A node that does not run looks dead to its peers, and its peers look dead to it. So the watchdog
measures how late the loop is. It reports each stall to a callback: the failure detector uses it to
doubt this node before it accuses a peer. A report of a long hang includes the stack that caused it,
because an operator cannot find the cause without it.

    loop      tick ──50 ms── tick ──50 ms──────── blocked ────────── tick: late by 130 ms → report
    thread      look ───100 ms─── look ───100 ms─── look: no tick for 150 ms → keep the stack

The CPU time of the loop's thread tells causes apart: work that should have been divided, or a
machine (or another thread with the interpreter's lock) that did not let the loop run.

Idle cost: 20 timers and 10 wake-ups a second, below 0.3 % of a core. Exact timing is not needed: a
stall is measured by the tick that comes late, and the thread only adds the stack.

The thread cannot run while C code keeps the interpreter lock; then the stack is that of the moment
after, or missing.

Driven by the loop and one daemon thread. `run` is called once, by the program.
"""

from __future__ import annotations

import asyncio
import gc
import sys
import threading
import time
import traceback
from collections import deque
from collections.abc import Callable, Coroutine
from dataclasses import dataclass
from enum import Enum
from typing import Any, TypeVar

from uvloop import new_event_loop

from restate_node.runtime.real.resolver import use_resolver
from restate_node.runtime.summary import Summary

__all__ = ["LoopStall", "LoopWatchdog", "LoopWatchdogOptions", "StallCause", "run"]

T = TypeVar("T")

SWITCH_INTERVAL_S = 0.001
"""How long a thread that wants the interpreter waits before it asks for it.

The sync thread wants it for microseconds, twice per fsync. Python's default of 5 ms would be added
to every acknowledgement while the loop is busy.
"""
STACK_FRAMES_MAX = 20
PAUSES_SPAN_S = 10.0
PAUSES_MIN = 3
"""The least number of pauses within the span that is reported. Fewer are an incident that is
over."""
COLLECT_AFTER = (10_000, 20, 20)
"""The number of new objects after which the garbage collector checks the youngest, and how often it
checks the older ones.
"""


def run(main: Coroutine[Any, Any, T]) -> T:
    """Run `main` on a new loop, and return its result. Ctrl-C cancels it."""
    sys.setswitchinterval(SWITCH_INTERVAL_S)
    _spare_what_was_imported()
    with asyncio.Runner(debug=False, loop_factory=new_event_loop) as runner:
        use_resolver(runner.get_loop())
        return runner.run(main)


def _spare_what_was_imported() -> None:
    """Exclude modules and classes from garbage collection. They live as long as the process, and
    checking them would hold the loop for 30 ms each time.
    """
    gc.freeze()
    gc.set_threshold(*COLLECT_AFTER)
    gc.enable()


class StallCause(Enum):
    """Why the loop was late. The value is the label of the metric."""

    WORK = "work"
    """The loop computed for too long at a time."""
    WAITING = "waiting"
    """The loop did not get a CPU, or the lock of the interpreter."""


@dataclass(frozen=True, slots=True)
class LoopStall:
    """The loop did not run for a while."""

    late_ms: float
    cause: StallCause
    stack: str
    """The stack of the loop's thread, innermost call last. Empty if the stall was too short."""


@dataclass(frozen=True, slots=True)
class LoopWatchdogOptions:
    """The thresholds of stalls, and how closely the loop is watched."""

    tick_ms: int = 50
    late_ms_max: int = 20
    """A stall is reported if the loop is later than this."""
    hang_ms: int = 100
    """The stack is recorded if the loop is later than this."""

    def validate(self) -> None:
        """Check that the times fit together."""
        assert 0 < self.late_ms_max <= self.hang_ms
        assert self.tick_ms > 0


class LoopWatchdog:
    """Watches the loop that starts it."""

    def __init__(
        self, report: Callable[[LoopStall], None], options: LoopWatchdogOptions | None = None
    ) -> None:
        """The watchdog calls `report` on the loop after each stall."""
        self._report = report
        self._options = options or LoopWatchdogOptions()
        self._options.validate()
        self._due = 0.0
        self._used_s = 0.0
        """CPU time of the loop's thread at the last tick."""
        self.stalls = dict.fromkeys(StallCause, 0)
        """The number of stalls, by cause."""
        self.lag = Summary()
        """How late the ticks were, in seconds."""
        self._pauses = deque[tuple[float, float]]()
        """The end and the length of the recent hangs in which the loop did not compute."""
        self._stack = ""
        self._timer: asyncio.TimerHandle | None = None
        self._stopped = threading.Event()
        self._watched_thread = 0

    def start(self) -> None:
        """Watch the running loop from now on. Call once."""
        loop = asyncio.get_running_loop()
        self._watched_thread = threading.get_ident()
        self._schedule(loop)
        threading.Thread(target=self._poll, name="loop watchdog", daemon=True).start()

    def stop(self) -> None:
        """Stop watching. Idempotent."""
        self._stopped.set()
        if self._timer is not None:
            self._timer.cancel()

    def paused_share(self) -> float:
        """The fraction of time that the event loop was recently paused.

        It covers the `PAUSES_SPAN_S` before the last pause. It is 0 if that pause is older than
        this span, or if there were only a few pauses.
        """
        pauses = self._pauses
        if len(pauses) < PAUSES_MIN or pauses[-1][0] < time.monotonic() - PAUSES_SPAN_S:
            return 0.0
        since = pauses[-1][0] - PAUSES_SPAN_S
        return sum(min(length, end - since) for end, length in pauses) / PAUSES_SPAN_S

    def _note_pause(self, length_s: float) -> None:
        now = time.monotonic()
        self._pauses.append((now, length_s))
        while self._pauses[0][0] < now - PAUSES_SPAN_S:
            self._pauses.popleft()

    def _schedule(self, loop: asyncio.AbstractEventLoop) -> float:
        """Schedule the next tick, and return the current time."""
        self._used_s = time.thread_time()
        now, delay = time.monotonic(), self._options.tick_ms / 1000
        self._due = now + delay
        self._timer = loop.call_later(delay, self._tick, loop)
        return now

    def _tick(self, loop: asyncio.AbstractEventLoop) -> None:
        """Measure how late this tick is, and report a stall.

        The next tick is scheduled first, so that no time goes unmeasured.
        """
        due, used_s, late_ms_max = self._due, self._used_s, self._options.late_ms_max
        late_ms = (self._schedule(loop) - due) * 1000
        used_ms = (time.thread_time() - used_s) * 1000
        stack, self._stack = self._stack, ""
        self.lag.observe(max(0.0, late_ms / 1000))
        if late_ms - used_ms > self._options.hang_ms:
            self._note_pause((late_ms - used_ms) / 1000)
        if late_ms > late_ms_max:
            cause = StallCause.WORK if used_ms > late_ms_max else StallCause.WAITING
            self.stalls[cause] += 1
            self._report(LoopStall(late_ms, cause, stack))

    def _poll(self) -> None:
        hang = self._options.hang_ms / 1000
        while not self._stopped.wait(hang):
            if time.monotonic() - self._due > hang and not self._stack:
                self._stack = _stack_of(self._watched_thread)


def _stack_of(thread: int) -> str:
    """The stack of a thread as text.

    It keeps no frame: the values in it may be large, and the next stall may be days away. It reads
    no source file: while the loop computes, that takes longer than most stalls.

    Python 3.11 may collect garbage while it creates the object for a frame. A finalizer then lets
    the other thread run and leave that frame, and the object points into freed memory. So the
    collector is off meanwhile.
    """
    was_enabled = gc.isenabled()
    gc.disable()
    try:
        return _format_stack(thread)
    finally:
        if was_enabled:
            gc.enable()


def _format_stack(thread: int) -> str:
    innermost = sys._current_frames().get(thread)  # pyright: ignore[reportPrivateUsage]
    if innermost is None:
        return ""
    calls = [
        f'File "{frame.f_code.co_filename}", line {line}, in {frame.f_code.co_name}\n'
        for frame, line in traceback.walk_stack(innermost)
    ]
    return "".join(reversed(calls[:STACK_FRAMES_MAX]))
