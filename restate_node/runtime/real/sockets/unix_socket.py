"""Listens on a unix socket, after checking the path and removing the socket of a dead process."""

from __future__ import annotations

import asyncio
import contextlib
import socket
import sys
from pathlib import Path

from restate_node.runtime.real.sockets.listen_address import BindError

PROBE_TIMEOUT_S = 0.5
SOCKET_PATH_BYTES_MAX = 107 if sys.platform == "linux" else 103
"""What the kernel's sockaddr_un holds besides its final zero."""


async def listen_on_path(path: Path, accept_queue_max: int = 100) -> socket.socket:
    """Create a unix socket that listens at `path`. Raises BindError."""
    await make_way(path)
    listening = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
    try:
        listening.bind(str(path))
        listening.listen(accept_queue_max)
    except OSError as error:
        listening.close()
        raise BindError(
            f"cannot listen on {path}: {error.strerror or error}; "
            "set base-dir to a directory that this user may write to"
        ) from error
    listening.setblocking(False)
    return listening


async def make_way(path: Path) -> None:
    """Removes the socket of a process that died; raises BindError if one is listening."""
    if len(str(path).encode()) > SOCKET_PATH_BYTES_MAX:
        raise BindError(
            f"the path of the socket {path} is longer than {SOCKET_PATH_BYTES_MAX} bytes; "
            "set base-dir to a shorter path"
        )
    if await is_listening(path):
        raise BindError(
            f"another process serves {path}; stop it, or set another base-dir or node-name"
        )
    remove_socket(path)


def remove_socket(path: Path) -> None:
    """Removes a socket file, if there is one; any other file stays and makes the bind fail."""
    if path.is_socket():
        path.unlink(missing_ok=True)


async def is_listening(path: Path) -> bool:
    """Whether a process accepts connections on the socket."""
    with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as probe:
        probe.setblocking(False)
        with contextlib.suppress(OSError, TimeoutError):
            async with asyncio.timeout(PROBE_TIMEOUT_S):
                await asyncio.get_running_loop().sock_connect(probe, str(path))
                return True
    return False
