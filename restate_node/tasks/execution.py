"""Calls the function of a task, and derives the keys of the jobs that it enqueues.

A parent that runs again enqueues its children again. Each child then gets the idempotency key that
it had before: the parent's unique id, a digest of task and arguments, and the count of equal sends.
"""

from __future__ import annotations

import asyncio
import hashlib
import inspect
import itertools
import json
from collections.abc import Awaitable, Callable, Generator, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Final, NamedTuple, cast

import restate

from restate_node.tasks.kept_loop import Work
from restate_node.tasks.records import CurrentJob, JobAttempt, TaskName
from restate_node.tasks.values import Signature, unfit_result

CHECKED_ON_LOOP_BYTES_MAX: Final = 64 * 1024


class RunningJob(NamedTuple):
    attempt: JobAttempt
    sends: dict[str, Iterator[int]]
    """Counts the children of this attempt, by their digests."""


_RUNNING: Final = ContextVar[RunningJob | None]("job", default=None)


def current_job() -> CurrentJob | None:
    """The job that the calling code runs for.

    Returns:
        Its id and its attempt. None outside of a job, as in a direct call of a task.
    """
    running = _RUNNING.get()
    return None if running is None else running.attempt.job


def child_key(task: TaskName, arguments: str) -> str | None:
    """The idempotency key for the next job that the running job enqueues. None outside of a job."""
    if (parent := _RUNNING.get()) is None:
        return None
    text = json.dumps([task, json.loads(arguments)], sort_keys=True)
    digest = hashlib.sha256(text.encode()).hexdigest()[:32]
    count = next(parent.sends.setdefault(digest, itertools.count()))
    return f"{parent.attempt.unique_id}/{digest}/{count}"


class TaskFunction:
    """Wraps a user's task function, so that it takes and returns JSON."""

    def __init__(self, task: TaskName, function: Callable[..., object]) -> None:
        self.task = task
        self.function = function
        self.signature = Signature(function, task.handler)
        self.is_async = inspect.iscoroutinefunction(function)

    async def why_unfit(self, attempt: JobAttempt) -> str | None:
        """Why this release of the function cannot run the job, or None if it may try.

        A job waits for another release only if its caller had a different signature. If the
        signatures are equal, no deploy would help.
        """
        arguments = attempt.arguments
        try:
            if arguments.signature in (None, self.signature.digest):
                return None
            if len(arguments.text) <= CHECKED_ON_LOOP_BYTES_MAX:
                self.signature.check(arguments)
            else:
                await asyncio.to_thread(self.signature.check, arguments)
        except Exception as error:  # The step meets any other error of a validator again.
            return str(error) if isinstance(error, TypeError) else None
        return None

    def call(self, attempt: JobAttempt, run: Callable[[Work], object] = asyncio.run) -> str:
        """Run the attempt in this thread, and its coroutine with `run`. Raises what the function
        raises, and TerminalError if the arguments do not fit.
        """
        with self._running(attempt) as (args, kwargs):
            result = self.function(*args, **kwargs)
            # An async task outside of a worker's loop, or one behind a plain decorator.
            return self._encoded(attempt, run(result) if inspect.iscoroutine(result) else result)

    async def acall(self, attempt: JobAttempt) -> str:
        """Run one attempt of the job on the running loop, and return its encoded result.

        The function MUST be async.
        """
        with self._running(attempt) as (args, kwargs):
            work = cast("Awaitable[object]", self.function(*args, **kwargs))
            return self._encoded(attempt, await work)

    def _encoded(self, attempt: JobAttempt, result: object) -> str:
        """Encode the result of a job.

        If the result does not fit its annotation, the job still succeeds, since the work is done.
        An error marker is stored instead, and only `Job.result` raises. But a caller other than
        `delay` or a schedule, such as a handler, would take that marker for a value, so its call
        fails.
        """
        try:
            return self.signature.encode_result(result, has_details=attempt.arguments.reads_details)
        except TypeError as error:
            if attempt.arguments.signature is None and not attempt.is_scheduled:
                raise restate.TerminalError(str(error)) from None
            return unfit_result(error)

    @contextmanager
    def _running(self, attempt: JobAttempt) -> Generator[tuple[list[object], dict[str, object]]]:
        try:
            decoded = self.signature.decode(attempt.arguments)
        except TypeError as error:
            raise restate.TerminalError(str(error), 400) from None
        token = _RUNNING.set(RunningJob(attempt, {}))
        try:
            yield decoded
        except SystemExit as error:  # In an async step, it would repeat the job without end.
            raise RuntimeError(f"the job has called sys.exit({error.code!r})") from error
        finally:
            _RUNNING.reset(token)
