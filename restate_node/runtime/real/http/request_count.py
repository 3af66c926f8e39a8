"""The number of requests in progress on a port, in all processes that serve it.

Each process writes one slot of shared memory and reads all. There is no lock, so processes that
admit requests in the same microsecond can exceed a limit by one each.
"""

from __future__ import annotations

import mmap
import os
import sys
from tempfile import TemporaryFile
from typing import Final

_SLOT_BYTES: Final = 8


def create_slots(count: int) -> int:
    """Create shared memory for the request counters of `count` processes.

    Returns its file descriptor.
    """
    descriptor = unnamed_file()
    os.write(descriptor, bytes(count * _SLOT_BYTES))
    return descriptor


def unnamed_file() -> int:
    """Create an empty file in memory, which needs no writable directory.

    Where Python lacks `memfd_create`, as on macOS and in the builds of conda-forge, it is a
    temporary file instead.
    """
    if sys.platform != "darwin" and hasattr(os, "memfd_create"):
        return os.memfd_create("shared by members")
    with TemporaryFile() as file:
        return os.dup(file.fileno())


class RequestCount:
    """The number of requests in progress on a port, as one process sees it."""

    def __init__(self, slots: int | None = None, process: int = 0) -> None:
        """Count requests as process number `process`, in the shared memory `slots`.

        `slots` comes from `create_slots`. Without it, the port has only one process.
        """
        self._slots = [0] if slots is None else memoryview(mmap.mmap(slots, 0)).cast("q")
        self._process = process

    def enter(self, requests_max: int) -> bool:
        """Count a request, unless the limit is reached."""
        if sum(self._slots) >= requests_max:
            return False
        self._slots[self._process] += 1
        return True

    def leave(self) -> None:
        """Count the end of a request that `enter` has admitted."""
        self._slots[self._process] -= 1

    def forget(self, process: int) -> None:
        """Drop the requests of a process that has ended."""
        self._slots[process] = 0
