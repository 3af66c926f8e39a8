"""Watches and ends the embedded nodes of tests, which are no children of the test's process."""

from __future__ import annotations

import fcntl
from contextlib import suppress
from pathlib import Path
from typing import IO

from restate_node.types.embedding import NODE_NAME, START_LOCK
from tests.waiting import until

END_S_MAX = 90.0


async def node_has_ended(directory: Path) -> None:
    """Wait until no node runs in this directory."""
    with (directory / NODE_NAME / START_LOCK).open("rb") as lock:
        await until(lambda: _is_free(lock), END_S_MAX)


async def end_node(directory: Path) -> None:
    """End the node at once, if there is one: it does that when its directory is removed."""
    path = directory / NODE_NAME / START_LOCK
    with suppress(FileNotFoundError, NotADirectoryError), path.open("rb") as lock:
        path.unlink()
        await until(lambda: _is_free(lock), END_S_MAX)


def _is_free(lock: IO[bytes]) -> bool:
    try:
        fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    return True
