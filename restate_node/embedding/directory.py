"""Creates the data directory of an embedded node, and checks that it is this user's alone.

A user who can write there could replace the node's socket, and would get all calls and their data.
"""

from __future__ import annotations

import os
import stat
from pathlib import Path

from restate_node.embedding.errors import EmbeddingError
from restate_node.types.embedding import NODE_NAME


def prepare_home(directory: Path) -> Path:
    """Return the node's own directory within the given one. Raises EmbeddingError, OSError."""
    home = directory / NODE_NAME
    for path in (directory, home):
        path.mkdir(mode=0o700, parents=True, exist_ok=True)
        _check_private(path)
    if stat.S_IMODE(home.stat().st_mode) & 0o077:
        home.chmod(0o700)
    return home


def _check_private(path: Path) -> None:
    found = path.stat()
    if found.st_uid != os.geteuid():
        raise EmbeddingError(
            f"{path} belongs to another user: run as its owner, or use a new directory within it"
        )
    if found.st_mode & (stat.S_IWGRP | stat.S_IWOTH):
        raise EmbeddingError(
            f"other users can write to {path}: run `chmod go-w` on it, "
            "or use a new directory within it"
        )
