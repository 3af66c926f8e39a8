"""The messages between a worker and the process of a job.

    `job_process`  ── Order ─▶              `process_main`
                   ◀─ Started ──            the time limit begins
                   ◀─ Call, its outcome ─▶  the job uses the node of its worker
                   ◀─ Ended ──

The messages are pickled, as in `multiprocessing`: only these two processes have the socket. The
job's arguments and result stay JSON within them.
"""

from __future__ import annotations

import pickle
import traceback
from collections.abc import Callable
from dataclasses import dataclass
from io import BufferedIOBase
from typing import Generic, NoReturn, TypeAlias, TypeVar

import restate
from restate.exceptions import RetryableError

from restate_node.embedding import EmbeddingError
from restate_node.tasks.errors import RaisedInProcessError
from restate_node.tasks.node_access import NodeCall
from restate_node.tasks.records import JobAttempt, TaskName

Value = TypeVar("Value", covariant=True)


@dataclass(frozen=True, slots=True)
class Returned(Generic[Value]):
    value: Value

    def unwrap(self) -> Value:
        return self.value


@dataclass(frozen=True, slots=True)
class Raised:
    """A picklable form of an exception: its arguments, and a class that both processes have."""

    kind: type[Exception]
    arguments: tuple[object, ...]
    traceback: str

    def unwrap(self) -> NoReturn:
        error = self.kind(*self.arguments)
        error.add_note(self.traceback)
        raise error


Outcome: TypeAlias = Returned[Value] | Raised


@dataclass(frozen=True, slots=True)
class Order:
    """The message that tells a job's process which attempt to run, and where its function is."""

    task: TaskName
    signature: str
    """The digest of the task's parameters in the worker. The files may have other code by now."""
    attempt: JobAttempt
    module: str | None
    file: str | None
    """The file of the function's module. A script cannot be imported by a name."""
    argv: list[str]
    has_django: bool
    may_stay: bool
    """Whether the process may take a further order after this one."""


@dataclass(frozen=True, slots=True)
class Started:
    """The message that the function is imported, and is called next."""


@dataclass(frozen=True, slots=True)
class Call:
    call: NodeCall[object]


@dataclass(frozen=True, slots=True)
class Ended:
    outcome: Outcome[str]
    stays: bool
    """Whether the process waits for a further order."""


def write(stream: BufferedIOBase, message: Started | Call | Ended) -> None:
    """Send a message to the worker. Raises OSError if that has ended."""
    stream.write(pickle.dumps(message))
    stream.flush()


def outcome_of(work: Callable[[], Value], *, is_job: bool) -> Outcome[Value]:
    """Run a job or one of its calls, and return the result or the exception in picklable form.

    Only exceptions that the receiver handles by their class keep that class.
    """
    try:
        return Returned(work())
    except BaseException as error:
        trace = traceback.format_exc().rstrip()
        match error:
            case restate.TerminalError():
                return Raised(restate.TerminalError, (error.message, error.status_code), trace)
            case RetryableError():
                arguments = error.message, error.status_code, error.retry_after
                return Raised(RetryableError, arguments, trace)
            case restate.HttpError() if not is_job:
                return Raised(type(error), (error.status_code, error.message, error.body), trace)
            case TimeoutError() | EmbeddingError() if not is_job:
                return Raised(type(error), (str(error),), trace)
            case _:
                return Raised(RaisedInProcessError, (repr(error),), trace)
