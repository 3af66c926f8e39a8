"""A program that is the parent of a job's process, and ends it with all its descendants.

    python guard.py LIFELINE CHANNEL WORKER_PID

It needs neither the job's GIL nor a living worker. It kills the job when the socket LIFELINE
closes, or when the worker dies. It writes the job's exit code there when no descendant is left. On
Linux, it adopts each orphan, so it also finds those that have left its process group.

It imports only the standard library before the fork, so the job inherits no thread and no lock.
"""

from __future__ import annotations

import ctypes
import json
import os
import select
import signal
import socket
import sys
import threading
from contextlib import suppress
from importlib import import_module
from pathlib import Path
from typing import Final

POLL_S: Final = 0.05
PR_SET_CHILD_SUBREAPER: Final = 36


def main(lifeline: int, channel: int, worker: int) -> None:
    # systemd signals all processes of a unit, but only the worker decides when its jobs end.
    signal.signal(signal.SIGTERM, _ignore)
    signal.pthread_sigmask(signal.SIG_UNBLOCK, {signal.SIGTERM})
    adopt_orphans()
    if (job := os.fork()) == 0:
        os.close(lifeline)
        _let_sigterm_end_forks()
        os.set_inheritable(channel, False)
        stream = socket.socket(fileno=channel).makefile("rwb")
        sys.path[:] = json.loads(stream.readline())["path"]
        import_module("restate_node.tasks.process_main").serve(channel, stream, adopt_orphans)
    os.close(channel)
    threading.Thread(target=_kill_when_asked, args=(job, lifeline, worker), daemon=True).start()
    while (ended := os.wait())[0] != job:
        pass
    with suppress(OSError):
        while orphans := _children():
            for pid in orphans:
                os.kill(pid, signal.SIGKILL)
            os.wait()
    with suppress(OSError):
        os.write(lifeline, str(os.waitstatus_to_exitcode(ended[1])).encode())
    os.killpg(0, signal.SIGKILL)


def adopt_orphans() -> None:
    """On Linux, become the parent of each descendant whose own parent ends."""
    if sys.platform == "linux":
        ctypes.CDLL(None).prctl(PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)


def _ignore(_number: int, _frame: object) -> None:
    """Ignore a signal. Unlike SIG_IGN, a handler does not pass to programs that the job starts."""


def _let_sigterm_end_forks() -> None:
    """Give the job's forks the default action for SIGTERM. `multiprocessing` ends its processes
    with that signal, which may come right after the fork.
    """
    forking = threading.local()

    def block() -> None:
        forking.mask = signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGTERM})

    def unblock() -> None:
        signal.pthread_sigmask(signal.SIG_SETMASK, forking.mask)

    def reset() -> None:
        if signal.getsignal(signal.SIGTERM) is _ignore:
            signal.signal(signal.SIGTERM, signal.SIG_DFL)
        unblock()

    os.register_at_fork(before=block, after_in_parent=unblock, after_in_child=reset)


def _kill_when_asked(job: int, lifeline: int, worker: int) -> None:
    """Kill the job's process when the worker closes the `lifeline` socket, or exits.

    The socket alone would not show the exit, because a fork of the worker may keep it open.
    """
    poll = select.poll()
    poll.register(lifeline, select.POLLIN)
    while os.getppid() == worker and not poll.poll(POLL_S * 1000):
        pass
    with suppress(ProcessLookupError):
        os.kill(job, signal.SIGKILL)


def _children() -> list[int]:
    """The ids of this process's children, by a scan: not every kernel lists them in `/proc`."""
    found: list[int] = []
    for path in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):
            if int((path / "stat").read_bytes().rpartition(b")")[2].split()[1]) == os.getpid():
                found.append(int(path.name))
    return found


if __name__ == "__main__":
    main(*map(int, sys.argv[1:]))
