"""A child process that runs the handlers while a server's master waits for a result.

A program may wait at its import, before the server has forked any worker. The master itself must
not run steps: it reaps their subprocesses, and a job that crashes would end the whole server.

    master ─ fork ─▶ supervisor ─ fork, again after a crash ─▶ worker

Both stop when the master closes its side of a socket pair, or ends.
"""

from __future__ import annotations

import os
import signal
import socket
import sys
from collections.abc import Callable, Generator
from contextlib import AbstractContextManager, contextmanager, suppress
from functools import partial
from typing import Final, TypeAlias

from restate_node.application.node_log import logger
from restate_node.application.node_thread import wait_for_last_steps

RESTART_DELAY_S: Final = 1.0

Serve: TypeAlias = Callable[[], AbstractContextManager[object]]
"""Runs the handlers within its block."""


@contextmanager
def temporary_worker(serve: Serve) -> Generator[None]:
    """At the end of the block, wait until the worker takes no more attempts. Only for the main
    thread of a process that reaps its children.
    """
    ours, theirs = socket.socketpair()
    with ours:
        with theirs:
            _fork(ours.close, partial(_supervise, serve, theirs))
        try:
            yield
        finally:
            ours.shutdown(socket.SHUT_WR)
            _wait_for_close(ours, None)


def _supervise(serve: Serve, master: socket.socket) -> None:
    for number in signal.valid_signals():
        if callable(signal.getsignal(number)):
            signal.signal(number, signal.SIG_DFL)
    while True:
        os.waitpid(_fork(partial(_work, serve, master)), 0)
        with suppress(TimeoutError):
            return _wait_for_close(master, RESTART_DELAY_S)


def _work(serve: Serve, master: socket.socket) -> None:
    with serve():
        _wait_for_close(master, None)
    master.shutdown(socket.SHUT_WR)
    wait_for_last_steps()


def _wait_for_close(other: socket.socket, timeout_s: float | None) -> None:
    other.settimeout(timeout_s)
    other.recv(1)


def _fork(*actions: Callable[[], None]) -> int:
    """Returns the child's id. Its exit code is 0, since gunicorn gives a meaning to others."""
    _flush_output()
    if pid := os.fork():
        return pid
    try:
        for action in actions:
            action()
    except Exception as error:
        logger.error("the temporary worker has failed: %s", error)
    finally:
        _flush_output()
        os._exit(0)


def _flush_output() -> None:
    for output in (sys.stdout, sys.stderr):
        with suppress(AttributeError, OSError, ValueError):
            output.flush()
