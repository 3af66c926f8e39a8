"""The main function of a job's process, which `guard` calls. `job_process` is the worker's side.

With `reuse_process`, the process takes a further job only if the last one has returned, has left no
process, no asyncio task and no thread but daemons, and has not needed much memory.
"""

from __future__ import annotations

import asyncio
import os
import pickle
import resource
import select
import socket
import sys
import threading
from collections.abc import Callable
from contextlib import suppress
from contextvars import copy_context
from functools import partial
from importlib import import_module
from io import BufferedIOBase
from pathlib import Path
from types import ModuleType
from typing import Final, NoReturn

import restate

from restate_node.client.host.django_connections import check_connections
from restate_node.embedding import ConfigurationError
from restate_node.tasks.connections import closing_connections
from restate_node.tasks.execution import TaskFunction
from restate_node.tasks.guard import IDLE_S_MAX
from restate_node.tasks.kept_loop import ProcessLoop
from restate_node.tasks.node_access import ACCESS, NodeCall, Result
from restate_node.tasks.process_messages import (
    Call,
    Ended,
    Order,
    Returned,
    Started,
    outcome_of,
    write,
)
from restate_node.tasks.records import TaskName

GROWTH_MAX: Final = 3
"""A process takes no further job once its peak memory has grown by this factor since its
imports.
"""
FUNCTIONS: Final[dict[TaskName, TaskFunction]] = {}
"""The tasks with a time limit that this process has defined."""


def serve(channel: int, adopt_orphans: Callable[[], None]) -> NoReturn:
    """Run the jobs that the worker orders, and end the process. After `adopt_orphans`, each process
    that a job leaves behind is a child of this one.
    """
    stream = socket.socket(fileno=channel).makefile("rwb")
    runner, orders = _JobRunner(stream, adopt_orphans), select.poll()
    ACCESS.relay = runner.relay
    orders.register(channel, select.POLLIN)
    with suppress(EOFError, OSError):  # The worker has ended.
        while runner.run(pickle.load(stream)) and orders.poll(IDLE_S_MAX * 1000):
            pass
    os._exit(0)


class _JobRunner:
    """Runs jobs, and passes the calls of their threads to the worker, one at a time."""

    def __init__(self, stream: BufferedIOBase, adopt_orphans: Callable[[], None]) -> None:
        self._stream = stream
        self._adopt_orphans = adopt_orphans
        self._loop = ProcessLoop()
        self._turn = threading.Lock()
        self._job_pid: int | None = None
        """None while no job runs."""
        self._threads: set[threading.Thread] = set()
        self._memory_max = 0
        """The limit for the peak memory. Each import sets it and `_threads` again."""

    def run(self, order: Order) -> bool:
        """Run one job, and report its end. Returns whether the process takes a further job."""
        outcome = outcome_of(partial(self._call, order), is_job=True)
        stays = order.may_stay and isinstance(outcome, Returned) and self._is_clean()
        for output in (sys.stdout, sys.stderr):
            with suppress(OSError, ValueError):
                output.flush()
        with self._turn:
            self._job_pid = None
            write(self._stream, Ended(outcome, stays))
        return stays

    def relay(self, call: NodeCall[Result]) -> Result:
        """Pass a call to the worker.

        Raises ConfigurationError unless the job itself makes the call.
        """
        self._check_caller()  # A fork may have copied the lock while it was held.
        with self._turn:
            self._check_caller()
            write(self._stream, Call(call))
            return pickle.load(self._stream).unwrap()

    def _call(self, order: Order) -> str:
        if order.task not in FUNCTIONS:
            _import_task(order)
            self._threads, self._memory_max = (
                set(threading.enumerate()),
                GROWTH_MAX * _peak_memory(),
            )
            if order.may_stay:
                self._adopt_orphans()
        function = FUNCTIONS[order.task]
        if function.signature.digest != order.signature:
            function.signature.check(order.attempt.arguments)
        write(self._stream, Started())
        self._job_pid = os.getpid()
        check_connections()
        with closing_connections():
            run = self._loop.run if order.may_stay else asyncio.run
            return copy_context().run(function.call, order.attempt, run)

    def _is_clean(self) -> bool:
        has_threads = any(not (one.daemon or one in self._threads) for one in threading.enumerate())
        has_left_work = has_threads or self._loop.is_closed or _has_children()
        return not has_left_work and _peak_memory() <= self._memory_max

    def _check_caller(self) -> None:
        if self._job_pid is None:
            raise ConfigurationError(
                "a job with time_limit_s imports its module again, which has used a job: put "
                "that code below `if __name__ == '__main__':`"
            )
        if self._job_pid != os.getpid():
            raise ConfigurationError(
                "a fork of a job with time_limit_s cannot use jobs: do that in the job itself"
            )


def _has_children() -> bool:
    with suppress(ChildProcessError):
        os.waitpid(-1, os.WNOHANG)
        return True
    return False


def _peak_memory() -> int:
    return resource.getrusage(resource.RUSAGE_SELF).ru_maxrss


def _import_task(order: Order) -> None:
    sys.argv[:] = order.argv
    if order.has_django:
        import_module("django").setup()
    if order.module is not None:
        import_module(order.module)
    elif order.file is not None:
        script = sys.modules["__job_main__"] = ModuleType("__job_main__")
        script.__file__ = order.file
        exec(compile(Path(order.file).read_bytes(), order.file, "exec"), vars(script))
    if order.task not in FUNCTIONS:
        raise restate.TerminalError(
            f"a new process cannot find the task {order.task}: with time_limit_s, define a "
            "task at the top level of a module"
        )
