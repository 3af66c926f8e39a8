"""A child process that runs the handlers while a server's master waits for a result.

A program may wait at its import, before the server has forked any worker. The master itself must
not run steps: it reaps their subprocesses, and a job that crashes would end the whole server.

    master ─ fork ─▶ supervisor ─ fork, again after a crash ─▶ worker

When the master closes its side of a socket pair, the worker drains: it may have begun long steps of
the backlog. Their stop timeout begins only when the server ends.
"""

from __future__ import annotations

import inspect
import os
import signal
import socket
import sys
import time
from collections.abc import Callable, Generator
from contextlib import closing, contextmanager, suppress
from functools import partial
from typing import Final, TypeAlias

from restate_node.client.host.graceful_shutdown import GracefulShutdown
from restate_node.client.host.log_forwarding import logger
from restate_node.client.host.loop_thread import LoopThread, wait_for_last_steps

RESTART_DELAY_S: Final = 1.0
POLL_S: Final = 0.1

Serve: TypeAlias = Callable[[], LoopThread]
"""A function that starts to run the handlers."""


@contextmanager
def temporary_worker(serve: Serve, close_listeners: Callable[[], None]) -> Generator[None]:
    """Run the handlers in a forked child process for the duration of the block.

    Leaving the block waits until the child takes no more attempts. Call this only on the main
    thread of a process that reaps its children.
    """
    ours, theirs = socket.socketpair()
    with ours:
        with theirs:
            supervise = partial(_supervise, serve, theirs, os.getpid())
            _fork(ours.close, close_listeners, _abandon_imports, supervise)
        try:
            yield
        finally:
            ours.shutdown(socket.SHUT_WR)
            _wait_for_close(ours, None)


def _abandon_imports() -> None:
    """In a forked child, mark the master's unfinished imports as finished.

    They would never complete in the child, and would block a step that imports the same module.
    """
    for module in list(sys.modules.values()):
        spec = inspect.getattr_static(module, "__spec__", None)  # Loads no lazy module.
        if spec is not None and getattr(spec, "_initializing", False):
            spec._initializing = False


def _supervise(serve: Serve, master: socket.socket, master_pid: int) -> None:
    for number in signal.valid_signals():
        if str(getattr(signal.getsignal(number), "__module__", "")).startswith("gunicorn."):
            signal.signal(number, signal.SIG_DFL)
    for number in (signal.SIGINT, signal.SIGTERM):  # In a hook, the master goes on waiting.
        signal.signal(number, signal.SIG_IGN)
    while True:
        worker = _fork(partial(_work, serve, master, os.getpid()))
        while os.getppid() == master_pid and not os.waitpid(worker, os.WNOHANG)[0]:
            time.sleep(POLL_S)
        with suppress(TimeoutError):
            return _wait_for_close(master, RESTART_DELAY_S)


def _work(serve: Serve, master: socket.socket, supervisor_pid: int) -> None:
    signal.signal(signal.SIGINT, signal.default_int_handler)
    signal.signal(signal.SIGTERM, signal.SIG_DFL)
    with suppress(KeyboardInterrupt), GracefulShutdown().handling(), closing(serve()) as thread:
        _wait_for_close(master, None)
        thread.run(lambda _: thread.link.drain())
        with suppress(OSError):  # The master has ended.
            master.shutdown(socket.SHUT_WR)
        while thread.link.has_invocations and os.getppid() == supervisor_pid:
            time.sleep(POLL_S)
    wait_for_last_steps()


def _wait_for_close(other: socket.socket, timeout_s: float | None) -> None:
    other.settimeout(timeout_s)
    other.recv(1)


def _fork(*actions: Callable[[], None]) -> int:
    """Fork, and return the child's id. The child exits with 0: gunicorn interprets other codes."""
    _flush_output()
    if pid := os.fork():
        return pid
    try:
        for action in actions:
            action()
    except Exception as error:
        logger.error("the temporary process has failed: %s", error)
    finally:
        _flush_output()
        os._exit(0)


def _flush_output() -> None:
    for output in (sys.stdout, sys.stderr):
        with suppress(AttributeError, OSError, ValueError):
            output.flush()
