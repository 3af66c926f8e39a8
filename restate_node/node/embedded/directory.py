"""The data directory of an embedded node: whose it is, and the ways to its sockets."""

from __future__ import annotations

import asyncio
import os
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Final

from restate_node.node.marker import MARKER_FILE
from restate_node.runtime.real.file_pieces import sync_directory
from restate_node.runtime.real.sockets.unix_socket import remove_socket
from restate_node.types.embedding import FABRIC_SOCKET, LINK_SOCKET, START_LOCK

LOOK_S: Final = 0.1
"""Much less than the next node needs to open its stores."""


def why_not_embedded(home: Path) -> str | None:
    """Beside an ordinary node, this one would begin a second, empty cluster."""
    names = sorted(marker.parent.name for marker in home.parent.glob(f"*/{MARKER_FILE}"))
    if not names or home.name in names:
        return None
    return (
        f"{home.parent} has the data of the ordinary node '{names[0]}': "
        "give the application a directory of its own"
    )


def make_durable(home: Path) -> None:
    """Sync the directories above a new one, which the application may just have created."""
    if not (home / MARKER_FILE).exists():
        for parent in home.parents:
            with suppress(OSError):  # This user cannot read it, so it is not new.
                sync_directory(parent)


def publish_sockets(home: Path, sockets: Path, resources: ExitStack) -> None:
    """Let the data directory lead to the sockets, if they are elsewhere. The caller MUST have
    locked it. Raises OSError.
    """
    for name in (LINK_SOCKET, FABRIC_SOCKET):
        if (home / name).is_symlink():  # The former node was killed.
            with suppress(OSError):
                remove_socket(former := (home / name).readlink())
                former.parent.rmdir()
        (home / name).unlink(missing_ok=True)
        if sockets != home:
            (home / name).symlink_to(sockets / name)
        resources.callback((home / name).unlink, missing_ok=True)


async def end_when_removed(home: Path, lock: int) -> None:
    """End the process at once. People remove the directory to start afresh, maybe while this node
    lingers. An orderly stop would then write into the directory of the next node.
    """
    held = os.fstat(lock)
    with suppress(FileNotFoundError):
        while os.path.samestat(held, os.stat(home / START_LOCK)):  # noqa: ASYNC110
            await asyncio.sleep(LOOK_S)
    os._exit(1)
