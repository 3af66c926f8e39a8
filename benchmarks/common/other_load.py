"""The CPU time that other processes took during a measurement, and whether that disturbed it.

    counts           each process outside the benchmark's tree, at any priority, and steal time
    does not count   the benchmark with its descendants, which are its clients, services and
                     servers; kernel threads, which do their disk and network work

A process that ends adds its time to that of its parent, so short-lived processes count, too.
Only Linux has these figures, and a container sees only its own processes.

A disturbed row is a case with all its rounds in `calls`, `append` and `admin`, and the whole table
in `calls --sdk`. In `rolling_restart` it is a round of one server, and in `sustained` a minute, or
a sixteenth of a shorter round. With `--json`, `other_processes` has the share of each row.

The share is unknown for servers that the benchmark has not started. It does not show other users of
the disk, or of a core's sibling thread.
"""

from __future__ import annotations

import os
from collections import defaultdict
from collections.abc import Iterable, Mapping
from contextlib import suppress
from pathlib import Path
from statistics import fmean
from time import monotonic
from typing import Final, TypeAlias

UNDISTURBED_SHARE_MAX: Final = 0.05
ROUNDING_S: Final = 0.1
PROC: Final = Path("/proc")
_KERNEL_THREAD: Final = 0x0020_0000
"""`PF_KTHREAD`, in the flags of a process."""

Share: TypeAlias = float | None
"""Of the CPU time of all cores. None if it is not known."""


class OtherLoad:
    """A stopwatch for the CPU time of other processes. It starts when it is created."""

    def __init__(self) -> None:
        self._taken_s, self._began = others_seconds(), monotonic()

    def share(self) -> Share:
        """What the others have taken since the start."""
        taken_s = others_seconds()
        if taken_s is None or self._taken_s is None:
            return None
        if taken_s < self._taken_s - ROUNDING_S:
            return None  # A process has ended whose parent is hidden, as after `docker exec`.
        available_s = (monotonic() - self._began) * (os.cpu_count() or 1)
        return max(0, taken_s - self._taken_s) / available_s


def others_seconds(proc: Path = PROC) -> float | None:
    """The CPU time of other processes so far, and steal time. None if the system hides them."""
    try:
        steal_ticks = int((proc / "stat").read_bytes().split()[8])
    except (OSError, IndexError):
        return None
    ticks, children = dict[int, int](), defaultdict[int, list[int]](list)
    for file in proc.glob("[0-9]*/stat"):
        with suppress(OSError, IndexError):  # The process has ended.
            fields = file.read_bytes().rpartition(b")")[2].split()  # those after its name
            if not int(fields[6]) & _KERNEL_THREAD:
                ticks[int(file.parent.name)] = sum(map(int, fields[11:15]))
                children[int(fields[1])].append(int(file.parent.name))
    if 1 not in ticks:  # `hidepid` shows a user only their own processes.
        return None
    own = [os.getpid()]
    while own:
        ticks.pop(process_id := own.pop(), None)
        own += children.pop(process_id, ())
    return (steal_ticks + sum(ticks.values())) / os.sysconf("SC_CLK_TCK")


def mean_share(shares: Iterable[Share]) -> Share:
    """The mean of those that are known."""
    known = [share for share in shares if share is not None]
    return fmean(known) if known else None


def percent(share: Share) -> str:
    return "unknown" if share is None else f"{share * 100:.1f} %"


def disturbed(shares: Mapping[str, Share]) -> list[str]:
    """The rows, by their titles, of which other processes took too much."""
    return [row for row, share in shares.items() if (share or 0) > UNDISTURBED_SHARE_MAX]


def verdict(shares: Mapping[str, Share]) -> str:
    """One line on a run, from the share of each of its rows."""
    known = [share for share in shares.values() if share is not None]
    if not known:
        return "the CPU time of other processes is unknown"
    if not (rows := disturbed(shares)):
        return f"undisturbed: other processes took at most {percent(max(known))} of the CPU time"
    places = "; ".join(f"{row} ({percent(shares[row])})" for row in rows)
    limit = percent(UNDISTURBED_SHARE_MAX)
    return f"DISTURBED: other processes took more than {limit} of the CPU time in: {places}"


def marked(caption: str, shares: Mapping[str, Share]) -> str:
    """The caption of a picture. It names a disturbance, because pictures are shown alone."""
    return f"DISTURBED by other processes; {caption}" if disturbed(shares) else caption


def as_json(shares: Mapping[str, Share]) -> dict[str, object]:
    """The same, for `--json`."""
    return {"shares": dict(shares), "disturbed": disturbed(shares)}
