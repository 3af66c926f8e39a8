"""Runs a job in another interpreter, which can be ended. `guard` is the parent of that process.

A fork of the worker would inherit the locks and the database connections of its other threads.
`process_messages` has the conversation, and `process_main` its other side.
"""

from __future__ import annotations

import json
import math
import os
import pickle
import signal
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from contextvars import copy_context
from functools import partial
from io import BufferedReader, RawIOBase
from pathlib import Path
from queue import Empty, SimpleQueue
from types import ModuleType
from typing import Any, Final

import restate

import restate_node
from restate_node.client.host.helper_processes import interpreter
from restate_node.tasks.errors import CodeChangedError, JobProcessError
from restate_node.tasks.execution import TaskFunction
from restate_node.tasks.node_access import NodeCall, ask
from restate_node.tasks.process_messages import Call, Ended, Order, Outcome, Started, outcome_of
from restate_node.tasks.records import JobAttempt

POLL_S: Final = 0.05
START_S_MAX: Final = 300
LAST_MESSAGE_S_MAX: Final = 1.0
"""How long to wait for the last messages of a process that has ended."""

_LOADED_AT_S: Final = time.time()
_idle: Final[dict[int, list[_JobProcess]]] = {}
"""The processes that wait for a further job, by their worker's id: a fork must not use them."""


def run(function: TaskFunction, attempt: JobAttempt, limit_s: float, *, reuses: bool) -> str:
    """Run `function.call` in another process, with a time limit. Only a `def` step may call this.

    When it returns or raises, the job no longer runs. Raises TimeoutError at the limit,
    JobProcessError, and CodeChangedError.
    """
    order, idle = _order(function, attempt, reuses), _idle.setdefault(os.getpid(), [])
    while True:
        former = _newest(idle) if reuses else None
        process = former or _JobProcess()
        try:
            talk = process.run(order, limit_s)
        except BaseException:
            process.end()
            raise
        if talk.ended is not None and talk.ended.stays:
            idle.append(process)
            return talk.ended.outcome.unwrap()
        how = process.end()
        has_started = talk.started_s is not None
        if former is not None and not has_started and talk.ended is None:
            continue  # It had ended while idle.
        if not has_started and (file := _changed_file()) is not None:
            raise CodeChangedError(
                f"a new process cannot start {function.task}, and {file} has changed: "
                "restart the worker"
            )
        if talk.ended is None:
            raise JobProcessError(f"the process of the job has ended {how}")
        return talk.ended.outcome.unwrap()


def _changed_file() -> str | None:
    """A file of a loaded module that was written or removed since this worker loaded its tasks."""
    for module in list(sys.modules.values()):
        file = vars(module).get("__file__") if type(module) is ModuleType else None
        try:
            if file and os.path.isabs(file) and os.stat(file).st_ctime > _LOADED_AT_S:
                return file
        except FileNotFoundError:
            return file
        except OSError:  # The module is in an archive.
            continue
    return None


def _newest(idle: list[_JobProcess]) -> _JobProcess | None:
    """Take the most recently used idle process, so that the others reach their idle timeout."""
    with suppress(IndexError):
        return idle.pop()
    return None


def _order(function: TaskFunction, attempt: JobAttempt, may_stay: bool) -> Order:
    module = sys.modules[function.function.__module__]
    name, file = getattr(module.__spec__, "name", None), getattr(module, "__file__", None)
    has_django = "django.apps" in sys.modules and sys.modules["django.apps"].apps.ready
    signature = function.signature.digest
    return Order(function.task, signature, attempt, name, file, sys.argv, has_django, may_stay)


class _JobProcess:
    """A process that runs one job at a time, and its parent (`guard`), which can kill it.

    The owner MUST call `end`.
    """

    def __init__(self) -> None:
        self._lifeline, its_lifeline = socket.socketpair()
        self._channel, its_channel = socket.socketpair()
        with its_lifeline, its_channel:
            self._guard = _start_guard(its_lifeline.fileno(), its_channel.fileno())
        with suppress(OSError):  # `run` notices that the process has died.
            self._channel.sendall(json.dumps({"path": list(map(str, sys.path))}).encode() + b"\n")
        self._channel.settimeout(POLL_S)

    def run(self, order: Order, limit_s: float) -> _Conversation:
        """Wait until the job or the process ends. Raises TimeoutError, and TerminalError if the job
        is cancelled.
        """
        talk = _Conversation(self._channel, self._guard, limit_s)
        talk.talk(order)
        return talk

    def end(self) -> str:
        """Kill the process with all its descendants. Returns a readable description of its exit."""
        with self._lifeline, self._channel:
            with suppress(OSError):
                self._lifeline.shutdown(socket.SHUT_WR)
            code = int(self._lifeline.recv(16) or -signal.SIGKILL)
            with suppress(OSError):  # The guard itself may have been killed.
                os.killpg(self._guard.pid, signal.SIGKILL)
            self._guard.wait()
        return f"by the signal {-code}" if code < 0 else f"with the exit code {code}"


def _start_guard(lifeline: int, channel: int) -> subprocess.Popen[bytes]:
    """Start a guard. SIGTERM stays blocked in the guard until it has set its handler."""
    # Under uWSGI, `sys.executable` is the server. Elsewhere it may be a Python with an unusual
    # name, which `interpreter` would replace or refuse.
    python = interpreter() if "uwsgi" in sys.modules else sys.executable
    program = [python, "-P", str(Path(__file__).with_name("guard.py"))]
    former = signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGTERM})
    try:
        return subprocess.Popen(
            [*program, *map(str, (lifeline, channel, os.getpid()))],
            stdin=subprocess.DEVNULL,
            pass_fds=(lifeline, channel),
            process_group=0,
        )
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, former)


class _Conversation(RawIOBase):
    """The exchange of messages with a job's process, for one job, in the thread of its step.

    It is the raw stream of its own messages. So each wait, also one within a message, ends at the
    time limit and at a cancellation.
    """

    started_s: float | None = None
    ended: Ended | None = None
    """The last message of the job. It stays None if the process dies."""

    def __init__(
        self, channel: socket.socket, guard: subprocess.Popen[bytes], limit_s: float
    ) -> None:
        self._channel = channel
        self._guard = guard
        self._limit_s = limit_s
        self._start_end_s = time.monotonic() + START_S_MAX
        self._last_message_s = math.inf

    def talk(self, order: Order) -> None:
        """Send the order, and answer the process until the job or the process ends.

        Raises TimeoutError, and TerminalError if the job is cancelled.
        """
        messages = BufferedReader(self)
        with suppress(EOFError, pickle.UnpicklingError):  # The process may die within a message.
            self._send(order)
            while self.ended is None:
                message: Started | Call | Ended = pickle.load(messages)
                match message:
                    case Started():
                        self.started_s = time.monotonic()
                    case Call(call):
                        self._send(self._outcome_of(call))
                    case Ended():
                        self.ended = message

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any, /) -> int:
        return self._transfer(self._channel.recv_into, buffer)

    def _send(self, message: Order | Outcome[object]) -> None:
        rest = memoryview(pickle.dumps(message))
        while rest:
            rest = rest[self._transfer(self._channel.send, rest) :]

    def _transfer(self, move: Callable[[memoryview], int], buffer: memoryview) -> int:
        while True:
            try:
                return move(buffer)
            except TimeoutError:
                pass
            except OSError:
                raise EOFError from None
            self._check()

    def _outcome_of(self, call: NodeCall[object]) -> Outcome[object]:
        """Make the job's call in another thread, so that a slow node cannot delay the limit."""
        outcomes = SimpleQueue[Outcome[object]]()

        def work() -> None:
            outcomes.put(outcome_of(partial(ask, call), is_job=False))

        threading.Thread(target=copy_context().run, args=(work,), daemon=True).start()
        while True:
            self._check()  # A job that calls all the time never lets the channel time out.
            with suppress(Empty):
                return outcomes.get(timeout=POLL_S)

    def _check(self) -> None:
        """Raise if the wait must end. EOFError means that the process has ended."""
        now_s = time.monotonic()
        if restate_node.should_stop():
            raise restate.TerminalError("cancelled", 409)
        if self.started_s is None and now_s > self._start_end_s:
            raise TimeoutError(f"the process of the job has not started in {START_S_MAX} s")
        if now_s > (self.started_s or math.inf) + self._limit_s:
            raise TimeoutError(f"the job was ended at its time limit of {self._limit_s:g} s")
        if self._guard.poll() is not None:
            self._last_message_s = min(self._last_message_s, now_s + LAST_MESSAGE_S_MAX)
        if now_s > self._last_message_s:
            raise EOFError
