"""The data directory of an embedded node: checks who owns it, and links to its sockets."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Callable
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Final

from restate_node.node.identity.marker import MARKER_FILE
from restate_node.runtime.real.file_writes import sync_directory
from restate_node.runtime.real.sockets.unix_socket import is_listening, remove_socket
from restate_node.types.workers.embedding import FABRIC_SOCKET, LINK_SOCKET, START_LOCK

POLL_S: Final = 0.1
"""The interval of `watch_files`: much less than the next node needs to open its stores."""


def why_not_embedded(home: Path) -> str | None:
    """The error if the directory has the data of an ordinary node, otherwise None.

    An embedded node in that directory would begin a second, empty cluster.
    """
    names = sorted(marker.parent.name for marker in home.parent.glob(f"*/{MARKER_FILE}"))
    if not names or home.name in names:
        return None
    return (
        f"{home.parent} has the data of the ordinary node '{names[0]}': "
        "give the application a directory of its own"
    )


def make_durable(home: Path) -> None:
    """Sync the parents of a new data directory, which the application may just have created."""
    if not (home / MARKER_FILE).exists():
        for parent in home.parents:
            with suppress(OSError):  # This user cannot read it, so it is not new.
                sync_directory(parent)


def publish_sockets(home: Path, sockets: Path, resources: ExitStack) -> None:
    """Put symbolic links to the sockets into the data directory, if the sockets are elsewhere.

    The caller MUST have locked the directory. Raises OSError.
    """
    for name in (LINK_SOCKET, FABRIC_SOCKET):
        (home / name).unlink(missing_ok=True)
        if sockets != home:
            (home / name).symlink_to(sockets / name)
        resources.callback((home / name).unlink, missing_ok=True)


async def remove_former_sockets(home: Path) -> None:
    """Remove the socket files and their symbolic links that a killed node has left.

    In a copied directory, the links lead to the live sockets of the original's node. Those sockets
    are kept.
    """
    for name in (LINK_SOCKET, FABRIC_SOCKET):
        with suppress(OSError):
            former = (home / name).readlink()
            (home / name).unlink()
            if not await is_listening(former):
                remove_socket(former)
                former.parent.rmdir()


async def watch_files(
    home: Path, lock: int, sockets: Path, stop: Callable[[str], None], on_poll: Callable[[], None]
) -> None:
    """End the node when its directory or its socket is removed. `on_poll` checks other files.

    People remove the directory to start afresh, maybe while this node lingers. A graceful stop
    would then write into the directory of the next node, so the process ends at once. A cleaner of
    temporary files may remove only the socket: then the application starts another node.
    """
    held = os.fstat(lock)
    with suppress(FileNotFoundError):
        while os.path.samestat(held, os.stat(home / START_LOCK)):
            if sockets != home and not (sockets / LINK_SOCKET).exists():
                stop("its socket was removed")
            on_poll()
            await asyncio.sleep(POLL_S)
    os._exit(1)
