"""How a process of an application reaches its node: it dials the node's socket, or starts the node.

    dial ─▶ no answer ─▶ take the start lock ─▶ start the node, with the lock and one end of a link

The node keeps the lock until it ends, in whichever way. So there is at most one node, and a process
that finds the lock taken only has to dial again. The starter's link exists before the node does:
it needs no polling, and gets the reason if the node cannot start.

A forked child closes its copies of the links. Otherwise the node would not notice the parent's end.
"""

from __future__ import annotations

import asyncio
import fcntl
import os
import socket
import subprocess
import sys
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final
from weakref import WeakSet

from restate_node.runtime.real.link.connection import LinkConnection
from restate_node.types.embedding import LINK_SOCKET, LOG_FILE, START_LOCK

NODE_PROGRAM: Final = "restate_node.node.embedded"

_sockets = WeakSet[socket.socket]()


@dataclass(frozen=True, slots=True)
class Dialed:
    """A link to a node, which may still start."""

    link: LinkConnection
    launcher: subprocess.Popen[bytes] | None
    """Only if this process has started the node. It ends at once, and the caller waits for it."""


async def dial(home: Path, new_link: Callable[[], LinkConnection]) -> Dialed | None:
    """Link to the node of this data directory. None while another process starts it, or while it
    stops. Raises OSError.
    """
    near, launcher = _connect(home / LINK_SOCKET), None
    if near is None:
        with open(home / START_LOCK, "ab") as lock:  # noqa: ASYNC230 (a local file, and no data)
            try:
                fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError:
                return None
            near, launcher = _start_node(home, lock.fileno())
    _sockets.add(near)
    _, link = await asyncio.get_running_loop().create_unix_connection(new_link, sock=near)
    return Dialed(link, launcher)


def _connect(path: Path) -> socket.socket | None:
    near = socket.socket(socket.AF_UNIX)
    near.setblocking(False)
    with suppress(OSError):
        # A link to a temporary directory may outlive it, and another user could create it again.
        if path.stat().st_uid == os.geteuid():
            near.connect(str(path.resolve()))
            return near
    near.close()
    return None


def _start_node(home: Path, lock: int) -> tuple[socket.socket, subprocess.Popen[bytes]]:
    """The node gets a session of its own, so that Ctrl-C and reloaders do not reach it."""
    near, far = socket.socketpair()
    with near, far, open(home / LOG_FILE, "ab") as log:
        launcher = subprocess.Popen(
            [sys.executable, "-P", "-m", NODE_PROGRAM, str(home), str(lock)],
            stdin=far.fileno(),
            stdout=log,
            stderr=log,
            pass_fds=[lock],
            env={**os.environ, "PYTHONPATH": _library_path()},
            start_new_session=True,
        )
        return near.dup(), launcher


def _library_path() -> str:
    """This interpreter's path. The application's own directories come last or not at all: a module
    such as `email.py` there must not hide a library from the node.
    """
    program = os.path.dirname(os.path.realpath(sys.argv[0])) if sys.argv else ""
    own = {os.getcwd(), program}
    paths = [path for path in sys.path if os.path.realpath(path) not in own]
    return os.pathsep.join([*paths, str(Path(__file__).parents[4])])


def _close_in_child() -> None:
    """The descriptors stay valid, because the child has objects that refer to them."""
    with open(os.devnull, "rb") as nothing:
        for inherited in _sockets:
            if inherited.fileno() >= 0:
                os.dup2(nothing.fileno(), inherited.fileno(), inheritable=False)
    _sockets.clear()


os.register_at_fork(after_in_child=_close_in_child)
