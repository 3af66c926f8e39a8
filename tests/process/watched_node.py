"""`restate-node` whose watchdog misses no turn of the event loop that computes for too long, and
counts nothing else as work.

The watchdog compares the CPU time with that at its last tick, so ticks are short here: little
else fits between them. Time in which other programs had the processor does not count.
"""

from __future__ import annotations

import signal
import sys
import time
from functools import partial

from restate_node.__main__ import main
from restate_node.node.process import setup as process_setup
from restate_node.runtime.real.loop import LoopWatchdog, LoopWatchdogOptions

STALL = signal.SIGURG


def stall(*_: object) -> None:
    """Compute for a little longer than a turn may."""
    end_s = time.thread_time() + 0.03
    while time.thread_time() < end_s:
        pass


if __name__ == "__main__":
    signal.signal(STALL, stall)
    closely = LoopWatchdogOptions(tick_ms=1, hang_ms=20)
    setattr(process_setup, "LoopWatchdog", partial(LoopWatchdog, options=closely))  # noqa: B010
    sys.exit(main())
