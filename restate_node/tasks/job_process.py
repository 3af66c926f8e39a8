"""Runs a job in a new interpreter, which can be ended. `guard` is the parent of that process.

    worker: `run`  ── order ─▶        job: `serve`
                   ◀─ started ──      the time limit begins
                   ◀─ call, reply ─▶  the job uses the node of its worker
                   ◀─ outcome ──

Each message is a line of JSON. A fork of the worker would inherit the locks and the database
connections of its other threads.
"""

from __future__ import annotations

import json
import math
import os
import signal
import socket
import subprocess
import sys
import threading
import time
import traceback
from contextlib import suppress
from contextvars import copy_context
from datetime import timedelta
from importlib import import_module
from pathlib import Path
from types import ModuleType
from typing import IO, Any, Final, NoReturn

import restate
from restate.exceptions import RetryableError

import restate_node
from restate_node import embedding
from restate_node.tasks import node_calls
from restate_node.tasks.execution import TaskFunction

POLL_S: Final = 0.05
START_S_MAX: Final = 300
WAIT_S_MAX: Final = 1.0
"""A job waits for a result in parts, so that its other threads get their turn."""
FUNCTIONS: Final[dict[str, TaskFunction]] = {}
"""The tasks with a time limit, by `Service/handler`."""


class JobProcessError(Exception):
    """A job with a time limit has raised, or its process has died. A note has its traceback."""


# ---------------------------------------------------------------- in the worker


def run(target: str, limit_s: float, unique_id: str, arguments: str) -> Any:
    """Call this in a `def` step. When it returns or raises, no process of the job is left."""
    order = _order(FUNCTIONS[target]) | {"target": target, "id": unique_id, "arguments": arguments}
    (lifeline, its_lifeline), (channel, its_channel) = socket.socketpair(), socket.socketpair()
    with lifeline, channel:
        with its_lifeline, its_channel:
            guard = _start_guard(its_lifeline.fileno(), its_channel.fileno())
        talk = _Conversation(channel, order)
        try:
            start_end_s = time.monotonic() + START_S_MAX
            while not talk.has_ended.wait(POLL_S):
                if restate_node.should_stop():
                    raise restate.TerminalError("cancelled", 409)
                if talk.started_s is None and time.monotonic() > start_end_s:
                    raise TimeoutError(f"the process of the job has not started in {START_S_MAX} s")
                if time.monotonic() > (talk.started_s or math.inf) + limit_s:
                    raise TimeoutError(f"the job was ended at its time limit of {limit_s:g} s")
                if guard.poll() is not None:
                    talk.has_ended.wait(WAIT_S_MAX)
                    break
        finally:
            with suppress(OSError):
                lifeline.shutdown(socket.SHUT_WR)
            code = lifeline.recv(16).decode()
            with suppress(OSError):  # The guard itself may have been killed.
                os.killpg(guard.pid, signal.SIGKILL)
            guard.wait()
    if talk.outcome is None:
        how = f"by the signal {code[1:] or 9}" if code[:1] in "-" else f"with the exit code {code}"
        raise JobProcessError(f"the process of the job has ended {how}")
    return _value_of(talk.outcome)


def _order(function: TaskFunction) -> dict[str, Any]:
    """How the new interpreter finds the function."""
    module = sys.modules[function.function.__module__]
    has_django = "django.apps" in sys.modules and sys.modules["django.apps"].apps.ready
    return {
        "path": list(map(str, sys.path)),
        "argv": sys.argv,
        "module": getattr(module.__spec__, "name", None),
        "file": getattr(module, "__file__", None),
        "django": has_django,
    }


def _start_guard(lifeline: int, channel: int) -> subprocess.Popen[bytes]:
    """SIGTERM stays blocked until the guard handles it."""
    program = [sys.executable, "-P", str(Path(__file__).with_name("guard.py"))]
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


class _Conversation:
    """A thread answers the job, so that a slow node cannot delay the time limit."""

    def __init__(self, channel: socket.socket, order: dict[str, Any]) -> None:
        self.started_s: float | None = None
        self.outcome: dict[str, Any] | None = None
        self.has_ended = threading.Event()
        work = self._talk, channel.makefile("rw"), order
        threading.Thread(target=copy_context().run, args=work, daemon=True).start()

    def _talk(self, stream: IO[str], order: dict[str, Any]) -> None:
        with suppress(OSError, ValueError), stream:  # The process may die within a line.
            _write(stream, order)
            while self.outcome is None:
                match json.loads(stream.readline()):
                    case "started":
                        self.started_s = time.monotonic()
                    case {"call": str(name), "arguments": arguments}:
                        _write(
                            stream, _outcome_of(node_calls.ask, vars(node_calls)[name], *arguments)
                        )
                    case outcome:
                        self.outcome = outcome
        self.has_ended.set()


# ---------------------------------------------------------------- in the process of the job


def serve(stream: IO[str], order: dict[str, Any]) -> NoReturn:
    """`guard` calls this in the process of the job."""
    sys.argv[:] = order["argv"]
    worker = _Worker(stream)
    node_calls.through_worker.append(worker.call)

    def work() -> Any:
        function = _imported(order)
        worker.start()
        return function.call(order["id"], order["arguments"])

    outcome = _outcome_of(work, of_job=True)
    for output in (sys.stdout, sys.stderr):
        with suppress(OSError, ValueError):
            output.flush()
    with worker.turn:
        _write(stream, outcome)
        os._exit(0)


def _imported(order: dict[str, Any]) -> TaskFunction:
    if order["django"]:
        import_module("django").setup()
    if order["module"] is not None:
        import_module(order["module"])
    elif order["file"] is not None:
        script = sys.modules["__job_main__"] = ModuleType("__job_main__")
        script.__file__ = order["file"]
        exec(compile(Path(order["file"]).read_bytes(), order["file"], "exec"), vars(script))
    if order["target"] not in FUNCTIONS:
        raise restate.TerminalError(
            f"a new process cannot find the task {order['target']}: with time_limit_s, define a "
            "task at the top level of a module"
        )
    return FUNCTIONS[order["target"]]


class _Worker:
    """Makes the job's calls to the node."""

    def __init__(self, stream: IO[str]) -> None:
        self._stream = stream
        self._pid: int | None = None
        self.turn = threading.Lock()

    def start(self) -> None:
        self._pid = os.getpid()
        _write(self._stream, "started")

    def call(self, name: str, arguments: list[Any]) -> Any:
        if self._pid != os.getpid():
            raise embedding.ConfigurationError(
                "a fork of a job with time_limit_s cannot use jobs: do that in the job itself"
                if self._pid
                else "a job with time_limit_s imports its module again, which has used a job: put "
                "that code below `if __name__ == '__main__':`"
            )
        if name != "result":
            return self._ask(name, arguments)
        job_id, timeout_s = arguments
        end_s = time.monotonic() + (math.inf if timeout_s is None else timeout_s)
        while end_s - time.monotonic() > WAIT_S_MAX:
            with suppress(TimeoutError):
                return self._ask(name, [job_id, WAIT_S_MAX])
        return self._ask(name, [job_id, end_s - time.monotonic()])

    def _ask(self, name: str, arguments: list[Any]) -> Any:
        with self.turn:
            _write(self._stream, {"call": name, "arguments": arguments})
            return _value_of(json.loads(self._stream.readline()))


# ---------------------------------------------------------------- in both


def _write(stream: IO[str], message: object) -> None:
    stream.write(f"{json.dumps(message)}\n")
    stream.flush()


def _outcome_of(call: Any, *arguments: Any, of_job: bool = False) -> dict[str, Any]:
    try:
        return {"value": call(*arguments)}
    except BaseException as error:
        kind, values = "other", [f"{type(error).__name__}: {error}"]
        if isinstance(error, restate.TerminalError):
            kind, values = "terminal", [error.message, error.status_code]
        elif isinstance(error, RetryableError):
            after_s = error.retry_after and error.retry_after.total_seconds()
            kind, values = "retryable", [error.message, error.status_code, after_s]
        elif isinstance(error, restate.HttpError) and not of_job:
            kind, values = "http", [error.status_code, error.message, error.body]
        elif isinstance(error, TimeoutError | embedding.EmbeddingError) and not of_job:
            kind, values = type(error).__name__, [str(error)]
        return {"kind": kind, "values": values, "traceback": traceback.format_exc()}


def _value_of(outcome: dict[str, Any]) -> Any:
    """Raises the error of the other process."""
    if "value" in outcome:
        return outcome["value"]
    kind, values = outcome["kind"], outcome["values"]
    if kind == "retryable":
        values[2] = values[2] and timedelta(seconds=values[2])
    kinds: dict[str, Any] = {
        "terminal": restate.TerminalError,
        "retryable": RetryableError,
        "http": restate.HttpError,
        "TimeoutError": TimeoutError,
    }
    error: Exception = (kinds.get(kind) or getattr(embedding, kind, JobProcessError))(*values)
    error.add_note(outcome["traceback"].rstrip())
    raise error
