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


def keep_group_access(directory: Path) -> bool:
    """If only the group may enter the directory, make its entries private, also future ones.

    Returns whether the group keeps its access. If not, the caller MUST close the directory.
    """
    try:
        permissions = directory.stat().st_mode
    except OSError:
        return False
    # A directory that everybody may enter is what `mkdir` makes, and no operator's decision.
    if not permissions & stat.S_IXGRP or permissions & stat.S_IRWXO:
        return False
    try:
        directory.chmod(stat.S_IRWXU | stat.S_IXGRP)
        for entry in directory.iterdir():
            # The sockets may be those of a running node, at whose lock this start will fail.
            with suppress(FileNotFoundError):
                if not entry.is_socket() and (mode := entry.stat().st_mode) & _NOT_OWNER:
                    entry.chmod(mode & stat.S_IRWXU)
    except OSError as error:
        logger.warning("the group loses its access to the sockets", reason=str(error))
        return False
    os.umask(_NOT_OWNER)  # RocksDB and child processes create files, too.
    logger.info("the directory's group may use the sockets", directory=str(directory))
    return True


def open_sockets(paths: Iterable[Path]) -> None:
    """Let whoever may enter the directory connect to those of these sockets that exist."""
    for path in paths:
        with suppress(FileNotFoundError):
            path.chmod(0o666)  # The group of the directory need not be that of the socket.
