"""A program that ends the processes of unfinished steps, which would run beside the retries.

The worker cannot do that itself: a web server may kill it, and a step that saw its child die would
report that as its outcome. So it writes lines to this program's input, which closes at its exit:

    watch OWNER PID    a step, or the worker itself, has started this process
    spare OWNER        the step has finished
    end OWNER          the worker has given the step up

A process with a session of its own belongs to the user, and stays. The argument of this program is
the worker's session. It imports only the standard library.

Several steps may share a process pool, so a pool ends only with the worker. The reaper misses a
process whose parent has exited, and those of a `ProcessPoolExecutor` that ran before the node was
opened.
"""

from __future__ import annotations

import os
import select
import signal
import sys
import time
from collections.abc import Iterable
from contextlib import suppress
from typing import Final

POLL_S: Final = 0.5
"""How often the reaper checks its processes. It forgets an ended one long before another gets its
id."""
KILL_AFTER_S: Final = 5.0


class Reaper:
    """Ends processes with their descendants: first with SIGTERM, then with SIGKILL."""

    def __init__(self, session: int) -> None:
        self._session = session
        self._owners: dict[int, str] = {}
        self._kill_at_s: dict[int, float] = {}

    def run(self, source: int) -> None:
        rest = b""
        while True:
            if select.select([source], [], [], POLL_S)[0]:
                if not (data := os.read(source, 1 << 16)):
                    break
                *lines, rest = (rest + data).split(b"\n")
                for line in lines:
                    self._obey(*line.decode().split())
            self._poll()
        self._terminate(self._owners)
        while self._kill_at_s:
            time.sleep(POLL_S)
            self._poll()

    def _obey(self, verb: str, owner: str, started: str = "") -> None:
        if verb == "watch":
            self._owners[int(started)] = owner
            return
        if verb == "end":
            self._terminate(pid for pid, its in self._owners.items() if its == owner)
        self._owners = {pid: its for pid, its in self._owners.items() if its != owner}

    def _terminate(self, pids: Iterable[int]) -> None:
        """Send SIGTERM, to parents first, so that a shell does not go on to its next command."""
        children, tree = _children_by_parent(), list(pids)
        for pid in tree:
            with suppress(OSError):
                if os.getsid(pid) == self._session:
                    tree += children.pop(pid, ())
                    os.kill(pid, signal.SIGTERM)
                    self._kill_at_s[pid] = time.monotonic() + KILL_AFTER_S

    def _poll(self) -> None:
        self._owners = {pid: owner for pid, owner in self._owners.items() if _send(pid, 0)}
        for pid, at_s in list(self._kill_at_s.items()):
            is_due = at_s <= time.monotonic()
            if not _send(pid, signal.SIGKILL if is_due else 0) or is_due:
                del self._kill_at_s[pid]


def _children_by_parent() -> dict[int, list[int]]:
    """The ids of all processes, by parent. Empty on a system without Linux's /proc."""
    children: dict[int, list[int]] = {}
    for name in filter(str.isdigit, os.listdir("/proc") if os.path.isdir("/proc") else ()):
        with suppress(OSError, IndexError), open(f"/proc/{name}/stat", "rb") as stat:
            parent = int(stat.read().rpartition(b")")[2].split()[1])
            children.setdefault(parent, []).append(int(name))
    return children


def _send(pid: int, number: int) -> bool:
    try:
        os.kill(pid, number)
    except OSError:
        return False
    return True


if __name__ == "__main__" and not os.fork():  # The worker's `os.wait()` must not wait for it.
    Reaper(int(sys.argv[1])).run(0)
