"""Runs a job in another interpreter, which can be ended. `guard` is the parent of that process.

A fork of the worker would inherit the locks and the database connections of its other threads.
`process_messages` has the conversation, and `process_main` its other side.
"""

from __future__ import annotations

import math
import os
import pickle
import select
import signal
import socket
import sys
import threading
import time
from collections.abc import Callable
from contextlib import ExitStack, suppress
from contextvars import copy_context
from functools import partial
from io import BufferedReader, RawIOBase
from queue import Empty, SimpleQueue
from types import ModuleType
from typing import Any, Final

import restate

import restate_node
from restate_node.tasks.errors import CodeChangedError, JobProcessError
from restate_node.tasks.execution import TaskFunction
from restate_node.tasks.fork_server import ForkServer
from restate_node.tasks.guard import POLL_S
from restate_node.tasks.node_access import NodeCall, ask
from restate_node.tasks.process_messages import Call, Ended, Order, Outcome, Started, outcome_of
from restate_node.tasks.records import JobAttempt

START_S_MAX: Final = 300
SERVERS_MAX: Final = 3
"""How many fork servers may end before one has started the process of a job."""
LAST_MESSAGE_S_MAX: Final = 1.0
"""How long to wait for the last messages of a process that has ended."""

_LOADED_AT_S: Final = time.time()
_idle: Final[dict[int, list[_JobProcess]]] = {}
"""The processes that wait for a further job, by their worker's id: a fork must not use them."""
_servers: Final[dict[int, ForkServer]] = {}


def run(function: TaskFunction, attempt: JobAttempt, limit_s: float, *, reuses: bool) -> str:
    """Run `function.call` in another process, with a time limit. Only a `def` step may call this.

    When it returns or raises, the job no longer runs. Raises TimeoutError at the limit,
    JobProcessError, and CodeChangedError.
    """
    order, idle = _order(function, attempt, reuses), _idle.setdefault(os.getpid(), [])
    while True:
        former = _newest(idle) if reuses else None
        process = former or _new_process(function)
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
        if not has_started:
            _check_files(function)
        if talk.ended is None:
            raise JobProcessError(f"the process of the job has ended {how}")
        return talk.ended.outcome.unwrap()


def _new_process(function: TaskFunction) -> _JobProcess:
    server = _servers.setdefault(os.getpid(), ForkServer())
    check = partial(_check_wait, time.monotonic() + START_S_MAX)
    for _ in range(SERVERS_MAX):
        with ExitStack() as sockets:
            lifeline, its_lifeline = map(sockets.enter_context, socket.socketpair())
            channel, its_channel = map(sockets.enter_context, socket.socketpair())
            if server.fork(lifeline, [its_lifeline.fileno(), its_channel.fileno()], check):
                sockets.pop_all()
                its_lifeline.close()
                its_channel.close()
                return _JobProcess(lifeline, channel)
    _check_files(function)
    raise JobProcessError("the process of the job cannot start: see the output of the worker")


def _check_wait(start_end_s: float) -> None:
    """Raise if the job is cancelled, or if its process should have started by now."""
    if restate_node.should_stop():
        raise restate.TerminalError("cancelled", 409)
    if time.monotonic() > start_end_s:
        raise TimeoutError(f"the process of the job has not started in {START_S_MAX} s")


def _check_files(function: TaskFunction) -> None:
    """Raise CodeChangedError if a deploy may be the reason why a job has not started."""
    if (file := _changed_file()) is not None:
        raise CodeChangedError(
            f"a new process cannot start {function.task}, and {file} has changed: "
            "restart the worker"
        )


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

    def __init__(self, lifeline: socket.socket, channel: socket.socket) -> None:
        self._lifeline, self._channel = lifeline, channel
        lifeline.settimeout(None)
        channel.settimeout(POLL_S)

    def run(self, order: Order, limit_s: float) -> _Conversation:
        """Wait until the job or the process ends. Raises TimeoutError, and TerminalError if the job
        is cancelled.
        """
        talk = _Conversation(self._channel, self._lifeline, limit_s)
        talk.talk(order)
        return talk

    def end(self) -> str:
        """Kill the process with all its descendants. Returns a readable description of its exit."""
        with self._lifeline, self._channel:
            with suppress(OSError):
                self._lifeline.shutdown(socket.SHUT_WR)
            code = int(self._lifeline.recv(16) or -signal.SIGKILL)
        return f"by the signal {-code}" if code < 0 else f"with the exit code {code}"


class _Conversation(RawIOBase):
    """The exchange of messages with a job's process, for one job, in the thread of its step.

    It is the raw stream of its own messages. So each wait, also one within a message, ends at the
    time limit and at a cancellation.
    """

    started_s: float | None = None
    ended: Ended | None = None
    """The last message of the job. It stays None if the process dies."""

    def __init__(self, channel: socket.socket, lifeline: socket.socket, limit_s: float) -> None:
        self._channel = channel
        self._end_of_guard = select.poll()
        self._end_of_guard.register(lifeline, select.POLLIN)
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
        _check_wait(self._start_end_s if self.started_s is None else math.inf)
        if now_s > (self.started_s or math.inf) + self._limit_s:
            raise TimeoutError(f"the job was ended at its time limit of {self._limit_s:g} s")
        if self._end_of_guard.poll(0):
            self._last_message_s = min(self._last_message_s, now_s + LAST_MESSAGE_S_MAX)
        if now_s > self._last_message_s:
            raise EOFError
