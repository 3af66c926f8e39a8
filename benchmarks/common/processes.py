"""Child processes of a benchmark: started on free ports, ended by their own ids."""

from __future__ import annotations

import contextlib
import os
import signal
import subprocess
import sys
from collections.abc import Callable, Sequence
from pathlib import Path
from time import monotonic

import psutil

from restate_node.runtime.real.sockets.listen_address import free_port

STOP_WITHIN_S = 8.0


def free_ports(count: int) -> list[int]:
    """Free ports of the loopback address."""
    return [free_port("127.0.0.1") for _ in range(count)]


def start(arguments: Sequence[str], log: Path) -> subprocess.Popen[bytes]:
    """Start a Python module of this installation; what it prints goes to `log`."""
    return start_program([sys.executable, *arguments], log)


def start_program(command: Sequence[str], log: Path) -> subprocess.Popen[bytes]:
    """Start any program; what it prints goes to `log`."""
    with log.open("ab") as output:
        return subprocess.Popen(
            command,
            stdin=subprocess.PIPE,
            stdout=output,
            stderr=subprocess.STDOUT,
        )


def stop(children: Sequence[subprocess.Popen[bytes]], within_s: float = STOP_WITHIN_S) -> None:
    """Ask them to stop, then insist."""
    for child in children:
        if child.stdin is not None:
            with contextlib.suppress(OSError):
                child.stdin.close()
        if child.poll() is None:
            child.send_signal(signal.SIGTERM)
    deadline = monotonic() + within_s
    for child in children:
        try:
            child.wait(max(0.1, deadline - monotonic()))
        except subprocess.TimeoutExpired:
            child.kill()
            child.wait()


def processor_seconds(process_ids: Sequence[int]) -> float:
    """User and system time of the processes and their children so far, also of ended children."""
    return sum(_total(one, lambda process: sum(process.cpu_times()[:4])) for one in process_ids)


def written_bytes(process_ids: Sequence[int]) -> float:
    """What the processes have written to disks so far; 0 where the system does not count it."""
    if sys.platform != "linux":
        return 0.0
    return sum(
        _total(one, lambda process: process.io_counters().write_bytes) for one in process_ids
    )


def resident_bytes(process_id: int) -> int:
    """Memory that the process and its children use now."""
    return int(_total(process_id, lambda process: process.memory_info().rss))


def _total(process_id: int, read: Callable[[psutil.Process], float]) -> float:
    """The children of the benchmark itself are other nodes, and do not count."""
    total = 0.0
    with contextlib.suppress(psutil.Error):
        process = psutil.Process(process_id)
        children = [] if process_id == os.getpid() else process.children(recursive=True)
        for member in (process, *children):
            total += read(member)
    return total
