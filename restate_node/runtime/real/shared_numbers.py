"""`SharedNumbers` of Linux: in a file in memory, which the members of a host inherit.

A change holds a lock on its number. The kernel frees that lock if the process dies. No process
waits for it, so a stopped process does not block the event loop of another.
"""

from __future__ import annotations

import fcntl
import os
from collections.abc import Callable
from typing import Final

NUMBER_BYTES: Final = 8


class RealSharedNumbers:
    """The numbers that a host's members share, as one process sees them."""

    def __init__(self, descriptor: int) -> None:
        """Use the shared file with this descriptor. The file may be empty at first."""
        self._descriptor = descriptor

    def change(self, index: int, changed: Callable[[int], int]) -> int | None:
        descriptor, start = self._descriptor, index * NUMBER_BYTES
        try:
            fcntl.lockf(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB, NUMBER_BYTES, start)
        except (BlockingIOError, PermissionError):
            return None
        try:
            before = int.from_bytes(os.pread(descriptor, NUMBER_BYTES, start), "little")
            os.pwrite(descriptor, changed(before).to_bytes(NUMBER_BYTES, "little"), start)
        finally:
            fcntl.lockf(descriptor, fcntl.LOCK_UN, NUMBER_BYTES, start)
        return before
