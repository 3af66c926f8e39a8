"""The program that runs a command, and ends all its processes when a pipe closes.

    python supervisor.py PIPE GRACE_S COMMAND…

`process_group` holds the other end of the pipe, which the system closes even after `kill -9`.
The supervisor exits with the command's code. It imports only the standard library, to start
quickly.
"""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from queue import SimpleQueue
from typing import Final

POLL_S: Final = 0.01
EXIT_NOT_STARTED: Final = 127
EXIT_SIGNALLED: Final = 128
"""The base of the exit code after a signal. As in a shell, the signal's number is added."""


def keep(pipe: int, grace_s: float, command: Sequence[str]) -> int:
    """Run the command until it ends, the pipe closes, or SIGTERM arrives. Returns its exit code."""
    events = SimpleQueue[object]()
    signal.signal(signal.SIGTERM, lambda number, _: events.put(number))
    os.set_inheritable(pipe, False)
    try:
        leader = subprocess.Popen(command, close_fds=False, process_group=0)
    except OSError as error:
        print(f"cannot run {command[0]!r}: {error.strerror}", file=sys.stderr)
        return EXIT_NOT_STARTED

    def report(wait: Callable[[], object]) -> None:
        threading.Thread(target=lambda: events.put(wait()), daemon=True).start()

    report(leader.wait)
    report(lambda: os.read(pipe, 1))
    events.get()
    _end_group(leader.pid, grace_s)
    code = leader.wait()
    return code if code >= 0 else EXIT_SIGNALLED - code


def _end_group(group: int, grace_s: float) -> None:
    """Send SIGTERM to the process group, and SIGKILL if any process is left after `grace_s`."""
    with suppress(ProcessLookupError, PermissionError):  # macOS raises the second for zombies.
        os.killpg(group, signal.SIGTERM)
        for _ in range(round(grace_s / POLL_S)):
            time.sleep(POLL_S)
            os.killpg(group, 0)
        os.killpg(group, signal.SIGKILL)


if __name__ == "__main__":
    sys.exit(keep(int(sys.argv[1]), float(sys.argv[2]), sys.argv[3:]))
