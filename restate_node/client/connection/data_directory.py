"""Creates the data directory of an embedded node, and checks that no other user has taken it over.

A user who can write there could replace the node's socket, and would get all calls and their data.
But a platform may open a volume to a group at each mount, as Kubernetes does with `fsGroup`. So the
directory is made private again, and then counts as safe if everything at its top belongs to this
user.
"""

from __future__ import annotations

import os
import stat
from contextlib import suppress
from pathlib import Path
from typing import Final

from restate_node.client.errors import ConfigurationError
from restate_node.types.workers.embedding import NODE_NAME

ROOT: Final = 0


def prepare_home(directory: Path) -> Path:
    """Return the node's own directory within the given one. Raises EmbeddingError, OSError."""
    directory.mkdir(mode=0o700, parents=True, exist_ok=True)
    found = directory.stat()
    if found.st_uid != ROOT:  # The root of a volume belongs to root.
        _check_owner(directory, found)
    if found.st_mode & stat.S_IWOTH:
        raise ConfigurationError(
            f"other users can write to {directory}: run `chmod go-w` on it, "
            "or use a new directory within it"
        )
    if found.st_mode & stat.S_IWGRP and found.st_uid == os.geteuid():
        directory.chmod(stat.S_IMODE(found.st_mode) & ~stat.S_IWGRP)
    home = directory / NODE_NAME
    home.mkdir(mode=0o700, exist_ok=True)
    _check_owner(home, home.lstat())
    _check_owner(home, found := home.stat())
    if stat.S_IMODE(found.st_mode) & 0o077:
        _close(home)
    return home


def _close(home: Path) -> None:
    """Make the directory private. Check before and after that no other user has a file in it."""
    _check_entries(home)
    home.chmod(0o700)
    _check_entries(home)


def _check_entries(home: Path) -> None:
    for entry in home.iterdir():
        with suppress(FileNotFoundError):
            _check_owner(entry, entry.lstat())


def _check_owner(path: Path, found: os.stat_result) -> None:
    if found.st_uid != os.geteuid():
        raise ConfigurationError(
            f"{path} belongs to another user: run as its owner, the user {found.st_uid}, "
            "or use a new directory within it"
        )
