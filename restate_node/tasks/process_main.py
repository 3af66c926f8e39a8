"""The main function of a job's process, which `guard` calls. `job_process` is the worker's side."""

from __future__ import annotations

import os
import pickle
import sys
import threading
from contextlib import suppress
from functools import partial
from importlib import import_module
from io import BufferedIOBase
from pathlib import Path
from types import ModuleType
from typing import Final, NoReturn

import restate

from restate_node.embedding import ConfigurationError
from restate_node.tasks.execution import TaskFunction
from restate_node.tasks.node_access import NodeAccess, NodeCall, Result
from restate_node.tasks.process_messages import Call, Ended, Order, Started, outcome_of, write
from restate_node.tasks.records import TaskName

FUNCTIONS: Final[dict[TaskName, TaskFunction]] = {}
"""The tasks with a time limit that this process has defined."""


def serve(stream: BufferedIOBase) -> NoReturn:
    """Run the job that the worker orders, and end the process."""
    runner = _JobRunner(stream)
    NodeAccess.relay = runner.relay
    runner.run(pickle.load(stream))
    os._exit(0)


class _JobRunner:
    """Runs a job, and passes the calls of its threads to the worker, one at a time."""

    def __init__(self, stream: BufferedIOBase) -> None:
        self._stream = stream
        self._turn = threading.Lock()
        self._job_pid: int | None = None
        """None while no job runs."""

    def run(self, order: Order) -> None:
        outcome = outcome_of(partial(self._call, order), is_job=True)
        for output in (sys.stdout, sys.stderr):
            with suppress(OSError, ValueError):
                output.flush()
        with self._turn:
            write(self._stream, Ended(outcome))

    def relay(self, call: NodeCall[Result]) -> Result:
        """See `Relay`. Raises ConfigurationError unless the job itself calls."""
        self._check_caller()
        with self._turn:
            write(self._stream, Call(call))
            return pickle.load(self._stream).unwrap()

    def _call(self, order: Order) -> str:
        function = _imported(order)
        self._job_pid = os.getpid()
        write(self._stream, Started())
        return function.call(order.attempt)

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


def _imported(order: Order) -> TaskFunction:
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
    return FUNCTIONS[order.task]
