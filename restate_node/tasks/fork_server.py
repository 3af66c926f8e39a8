"""The worker's side of the fork server, which is the program `guard`.

A job's process inherits its environment, directory, outputs and user from the server. So a worker
starts another server when one of these has changed, and also when the server has ended.

The server starts with the worker's first job that has a time limit, and ends after a minute without
one. If it dies, no job fails.
"""

from __future__ import annotations

import json
import os
import signal
import socket
import subprocess
import sys
import threading
from collections.abc import Callable
from contextlib import suppress
from contextvars import Context
from pathlib import Path
from typing import NamedTuple

from restate_node.client.host.child_processes import environment_of_child
from restate_node.client.host.helper_processes import IS_HELPER, interpreter
from restate_node.tasks.guard import POLL_S


class _Inherited(NamedTuple):
    """What a new interpreter would get from this process."""

    path: list[str]
    environment: dict[str, str]
    files: list[tuple[int, int] | None]
    """The identities of the working directory and of the outputs."""
    owner: tuple[int, int, list[int]]

    @staticmethod
    def now() -> _Inherited:
        files = [_identity(file) for file in (".", 1, 2)]
        owner = os.geteuid(), os.getegid(), os.getgroups()
        return _Inherited(list(map(str, sys.path)), environment_of_child(), files, owner)


class _Server(NamedTuple):
    process: subprocess.Popen[bytes]
    requests: socket.socket
    inherited: _Inherited


class ForkServer:
    """Keeps a fork server for the threads of one process. A fork MUST NOT use it."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._current: _Server | None = None
        self._unreaped: list[subprocess.Popen[bytes]] = []

    def fork(self, lifeline: socket.socket, ends: list[int], check: Callable[[], None]) -> bool:
        """Ask for a guard and its job's process, which get the `ends` of lifeline and channel.

        Returns False if the server has ended instead. `check` may raise to end the wait. The caller
        MUST keep the `ends` open meanwhile: macOS may drop a socket that only a message refers to.
        """
        with self._lock:
            server = self._server()
            with suppress(ConnectionError):
                socket.send_fds(server.requests, [b"\0"], ends)
        lifeline.settimeout(POLL_S)
        while True:
            with suppress(TimeoutError):
                return bool(lifeline.recv(1))
            if server.process.poll() is not None:
                return False
            check()

    def _server(self) -> _Server:
        inherited, server = _Inherited.now(), self._current
        if server is not None:
            if server.inherited == inherited and server.process.poll() is None:
                return server
            server.requests.close()  # It ends after its last job.
            self._current = None
        self._unreaped = [process for process in self._unreaped if process.poll() is None]
        server = self._current = _start(inherited)
        self._unreaped.append(server.process)
        return server


def _identity(file: str | int) -> tuple[int, int] | None:
    with suppress(OSError):
        status = os.stat(file)
        return status.st_dev, status.st_ino
    return None


def _start(inherited: _Inherited) -> _Server:
    """Start a server. SIGTERM stays blocked there until it has set its handler."""
    # Under uWSGI, `sys.executable` is the server. Elsewhere it may be a Python with an unusual
    # name, which `interpreter` would replace or refuse.
    python = interpreter() if "uwsgi" in sys.modules else sys.executable
    program = [python, "-P", str(Path(__file__).with_name("guard.py"))]
    requests, its_requests = socket.socketpair()
    (context := Context()).run(IS_HELPER.set, True)  # It outlives the calling step.
    former = signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGTERM})
    try:
        process = context.run(
            lambda: subprocess.Popen(
                [*program, str(its_requests.fileno()), str(os.getpid())],
                stdin=subprocess.DEVNULL,
                env=inherited.environment,
                pass_fds=(its_requests.fileno(),),
                process_group=0,
            )
        )
    except BaseException:
        requests.close()
        raise
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, former)
        its_requests.close()
    with suppress(ConnectionError):  # `fork` notices that it has ended.
        requests.sendall(json.dumps(inherited.path).encode() + b"\n")
    return _Server(process, requests, inherited)
