"""`Clock` of the machine.

It needs no driver: callers read the time of the operating system. The simulator's loop advances the
simulated clock.
"""

from __future__ import annotations

import time


class RealClock:
    """The machine's clocks."""

    def unix_ms(self) -> int:
        """Milliseconds since 1970; jumps when an operator or a time service sets the clock."""
        return time.time_ns() // 1_000_000

    monotonic = staticmethod(time.monotonic)
    """Seconds since the machine was started; the clock of the event loop too."""
