"""Tells whether a process on this machine is alive: it locks one byte of a file.

Unlike a process id, a lock is not reused, and works across containers. A fork does not inherit it.

Applications import this module, so it MUST need only the standard library.
"""

from __future__ import annotations

import fcntl
import os
import threading
from collections import Counter
from collections.abc import Generator
from contextlib import contextmanager
from hashlib import sha256
from pathlib import Path
from typing import Final

LOCK_FILE: Final = "processes.lock"

_files: Final[dict[tuple[int, Path], tuple[int, Counter[str]]]] = {}
"""Descriptor and holders, by process id and directory. Closing any descriptor of a file ends all
locks of the process on it, so its holders share one.
"""
_changing: Final = threading.RLock()
os.register_at_fork(
    before=_changing.acquire, after_in_parent=_changing.release, after_in_child=_changing.release
)


@contextmanager
def holding_lock(directory: Path, name: str) -> Generator[None]:
    """Hold the lock `name` within the block, so that `is_locked` sees it. Raises OSError."""
    key = os.getpid(), directory
    with _changing:
        if key not in _files:
            _files[key] = os.open(directory / LOCK_FILE, os.O_RDWR | os.O_CREAT, 0o600), Counter()
        file, holders = _files[key]
        fcntl.lockf(file, fcntl.LOCK_SH, 1, _offset(name))
        holders[name] += 1
    try:
        yield
    finally:
        with _changing:
            holders[name] -= 1
            if not holders.total():
                os.close(_files.pop(key)[0])
            elif not holders[name]:
                fcntl.lockf(file, fcntl.LOCK_UN, 1, _offset(name))


def is_locked(directory: Path, name: str) -> bool:
    """Whether another process holds the lock `name`.

    The calling process MUST NOT hold any lock in this directory.
    """
    try:
        with open(directory / LOCK_FILE, "ab") as file:
            fcntl.lockf(file, fcntl.LOCK_EX | fcntl.LOCK_NB, 1, _offset(name))
    except OSError as error:
        return isinstance(error, BlockingIOError | PermissionError)
    return False


def _offset(name: str) -> int:
    return int.from_bytes(sha256(name.encode()).digest()[:7])
