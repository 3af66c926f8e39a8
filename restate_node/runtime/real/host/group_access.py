"""Lets a group reach the unix sockets in a data directory, and none of its data.

An operator asks for that with `chmod g+x` on the directory. Without that permission, the directory
alone protects all that is in it. With it, each entry must protect itself.
"""

from __future__ import annotations

import os
import stat
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from typing import Final

import structlog

logger = structlog.get_logger(__name__)

_NOT_OWNER: Final = 0o077


def admits_group(directory: Path) -> bool:
    """Whether the group may enter the directory, and other users have no access to it."""
    try:
        permissions = directory.stat().st_mode
    except OSError:
        return False
    # A directory that everybody may enter is what `mkdir` makes, and no operator's decision.
    return bool(permissions & stat.S_IXGRP) and not permissions & stat.S_IRWXO


def keep_group_access(directory: Path) -> bool:
    """Let the group only enter the directory, and make its entries private, also future ones.

    If that fails, it closes the directory and returns False. The caller MUST have locked it.
    """
    try:
        directory.chmod(stat.S_IRWXU | stat.S_IXGRP)
        for entry in directory.iterdir():
            with suppress(FileNotFoundError):
                if (mode := entry.stat().st_mode) & _NOT_OWNER:
                    entry.chmod(mode & stat.S_IRWXU)
    except OSError as error:
        logger.warning("the group loses its access to the sockets", reason=str(error))
        with suppress(OSError):  # Another user owns the directory.
            directory.chmod(stat.S_IRWXU)
        return False
    os.umask(_NOT_OWNER)  # RocksDB and child processes create files, too.
    logger.info("the directory's group may use the sockets", directory=str(directory))
    return True


def open_sockets(paths: Iterable[Path]) -> None:
    """Let whoever may enter the directory connect to those of these sockets that exist."""
    for path in paths:
        with suppress(FileNotFoundError):
            path.chmod(0o666)  # The group of the directory need not be that of the socket.
