"""How busy the event loop is, and how many cores are idle meanwhile. No task runs for it: each
reading compares the counters of the kernel with those of an earlier one.
"""

from __future__ import annotations

import os
import sys
import time
from typing import Final, NamedTuple

from restate_node.runtime.real.host.cpu_limit import allowed_cores, usable_cores
from restate_node.types.diagnosis.facts import LoadFacts

SPAN_S_MIN: Final = 10.0
"""The shortest span over which the load is measured. A shorter burst is no reason for more
members."""


class _Counters(NamedTuple):
    wall_s: float
    loop_s: float
    process_s: float
    idle_s: float


class CpuLoad:
    """Measures the load of the event loop and of the cores.

    Use it only on the thread of the loop.
    """

    def __init__(self) -> None:
        self._earlier: _Counters | None = None
        self._facts = LoadFacts()

    def read(self) -> LoadFacts:
        """The CPU load in the last complete measuring interval.

        The result is empty at first, and on other systems than Linux.
        """
        earlier = self._earlier
        if sys.platform != "linux" or (earlier and time.monotonic() < earlier.wall_s + SPAN_S_MIN):
            return self._facts
        now = _Counters(time.monotonic(), time.thread_time(), time.process_time(), _idle_s())
        self._earlier = now
        if earlier is not None:
            used = _Counters(*(new - old for new, old in zip(now, earlier, strict=True)))
            idle = min(used.idle_s / used.wall_s, usable_cores() - used.process_s / used.wall_s)
            self._facts = LoadFacts(round(used.loop_s / used.wall_s, 2), round(max(0.0, idle), 1))
        return self._facts


def _idle_s() -> float:
    """The idle time of the cores on which this process may run."""
    cores = {f"cpu{number}" for number in allowed_cores()}
    try:
        with open("/proc/stat") as file:
            rows = [line.split() for line in file if line.startswith("cpu")]
    except OSError:
        return 0.0
    return sum(int(row[4]) + int(row[5]) for row in rows if row[0] in cores) / os.sysconf(
        "SC_CLK_TCK"
    )
