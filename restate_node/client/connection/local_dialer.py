"""How a process reaches its embedded node: it starts the node, or dials its socket.

    the start lock is free ─▶ start the node, with the lock and one end of a link
    it is held ─────────────▶ dial the socket

The node keeps the lock until it ends, in whichever way. So there is at most one node. The starter's
link exists before the node does: it needs no polling, and gets the reason if the node cannot start.
"""

from __future__ import annotations

import asyncio
import fcntl
import os
import socket
import subprocess
from contextlib import suppress
from pathlib import Path
from typing import Final

from restate_node.client.connection.data_directory import prepare_home
from restate_node.client.connection.dialer import DialerCallbacks, accepted, encoded
from restate_node.client.connection.socket_pipe import SocketPipe
from restate_node.client.errors import ConfigurationError, NotSentError, TransientConnectError
from restate_node.client.host.helper_processes import library_path, start_helper
from restate_node.client.host.log_forwarding import logger, relay_log
from restate_node.installation import installation_paths
from restate_node.runtime.link.connection import LinkConnection
from restate_node.runtime.link.requests import ask
from restate_node.runtime.link.stream import StreamBroken
from restate_node.types.workers.embedding import (
    LINK_SOCKET,
    LOG_FILE,
    NODE_NAME,
    START_LOCK,
    EmbeddedOptions,
    LocalJoinRequest,
)
from restate_node.types.workers.link import JOIN
from restate_node.version import __version__

NODE_PROGRAM: Final = "restate_node.node.embedded"
STARTS_MAX: Final = 3
"""This many nodes in a row may end without a reason before the start has failed."""
YIELD_S: Final = 0.3
"""How long a process without node options leaves the restart of the node to a process with options,
which would otherwise replace the new node again."""
CREATION_S_MAX: Final = 15.0
"""How long a process that only calls waits for its directory: its worker may start with it."""


class LocalDialer:
    """The `Dialer` of one process, for the node of a directory."""

    connect_timeout_s = reconnect_timeout_s = 90.0
    """How long joins are retried. It is longer than a node takes to stop."""
    pause_s = 0.02
    takes_attempts_back = False

    def __init__(
        self, directory: Path, options: EmbeddedOptions | None, *, may_create: bool = True
    ) -> None:
        self._may_create = may_create
        self._directory = directory
        self._options = options
        self._failed_starts = 0
        self._node_pid = 0
        self._may_start = True

    async def join(self, owner: DialerCallbacks) -> tuple[LinkConnection, int]:
        """Implements `Dialer.join`."""
        try:
            if not self._may_create:
                await _until_created(self._directory)
            if not self._may_start and _is_free(prepare_home(self._directory)):
                self._may_start = True
                await asyncio.sleep(YIELD_S)
            near, lock_inode, launcher = _dial(prepare_home(self._directory))
        except OSError as error:
            raise ConfigurationError(
                f"cannot start a node in {self._directory}: {error.strerror}; "
                "use a directory that this user may write to, on a disk with free space"
            ) from error
        if near is None:
            raise self._no_answer()
        link, host, pid = owner.new_link(), socket.gethostname(), os.getpid()
        SocketPipe(near, link)
        owner.spawn(relay_log(link))
        joining = LocalJoinRequest(
            __version__, "", host, pid, self._options, lock_inode, installation_paths()
        )
        try:
            answer = accepted(await ask(link, "POST", JOIN, (), encoded(joining)))
        except (StreamBroken, TransientConnectError):
            link.close()
            raise self._not_joined(has_started=launcher is not None) from None
        except BaseException:
            link.close()
            raise
        finally:
            if launcher is not None:
                launcher.wait()
        self._reap_former_node()
        self._failed_starts, self._node_pid = 0, answer["pid"]
        self._may_start = self._options is not None
        return link, self._node_pid

    async def watch(self, link: LinkConnection) -> None:
        """Do nothing: the kernel reports the node's end, and a node at a breakpoint must keep its
        links.
        """

    def report_loss(self, reason: str | None) -> None:
        """Implements `Dialer.report_loss`."""
        if reason is None:
            logger.warning("the embedded node has ended, and is started again")

    def report_return(self) -> None:
        """Implements `Dialer.report_return`."""
        logger.info("the embedded node runs again")

    def _no_answer(self) -> TransientConnectError:
        return TransientConnectError(
            f"the node of {self._directory} runs, but does not answer: end its process"
        )

    def _not_joined(self, *, has_started: bool) -> Exception:
        self._failed_starts += has_started
        if self._failed_starts < STARTS_MAX:
            return self._no_answer()
        self._failed_starts, log = 0, self._directory / NODE_NAME / LOG_FILE
        return NotSentError(f"the node has ended during its start: see {log}")

    def _reap_former_node(self) -> None:
        """Reap the former node if this is the first process of a container. That process inherits
        the nodes, which would otherwise stay as zombies.
        """
        if self._node_pid and os.getpid() == 1:
            with suppress(ChildProcessError):
                os.waitpid(self._node_pid, os.WNOHANG)


async def _until_created(directory: Path) -> None:
    """Wait until another process has created the directory. Raises ConfigurationError.

    Under cron, a relative path names another directory, in which no worker would get the calls.
    """
    loop = asyncio.get_running_loop()
    end_s = loop.time() + CREATION_S_MAX
    while not directory.exists():  # noqa: ASYNC240
        if loop.time() >= end_s:
            raise ConfigurationError(
                f"{directory} does not exist, so no worker would get the calls of this process: "
                "start the application first, or give an absolute path"
            )
        await asyncio.sleep(LocalDialer.pause_s)


def _is_free(home: Path) -> bool:
    """Whether no node runs. Raises OSError."""
    with open(home / START_LOCK, "ab") as lock, suppress(BlockingIOError):
        fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        return True
    return False


def _dial(home: Path) -> tuple[socket.socket | None, int, subprocess.Popen[bytes] | None]:
    """Connect to the node, and start it if none runs. Raises OSError.

    Returns three values. The socket is None while the node starts or stops. The inode is that of
    the start lock. The launcher process is set only if this call has started the node, and exits at
    once.
    """
    with open(home / START_LOCK, "ab") as lock:
        inode = os.fstat(lock.fileno()).st_ino
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            return _connect(home / LINK_SOCKET), inode, None
        near, launcher = _start_node(home, lock.fileno())
        return near, inode, launcher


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
    near, far = socket.socketpair()
    with near, far, open(home / LOG_FILE, "ab") as log:
        launcher = start_helper(
            ["-P", "-m", NODE_PROGRAM, str(home), str(lock)],
            stdin=far.fileno(),
            stdout=log,
            stderr=log,
            pass_fds=[lock],
            env={**os.environ, "PYTHONPATH": library_path()},
        )
        return near.dup(), launcher
