"""The handler of a task. Each job is one step: in a thread, on the loop, or in a process."""

from __future__ import annotations

from datetime import timedelta
from functools import partial
from http import HTTPStatus
from typing import Final

import restate
from restate.serde import BytesSerde

from restate_node.tasks import job_process, node_calls
from restate_node.tasks.execution import TaskFunction
from restate_node.tasks.node_access import NodeCall, aask, ask, is_virtual, now_s, open_node
from restate_node.tasks.options import TaskOptions
from restate_node.tasks.process_main import FUNCTIONS
from restate_node.tasks.records import JobAttempt, TaskName

FIRST_RETRY: Final = timedelta(seconds=1)
RETRY_MAX: Final = timedelta(minutes=10)
_RAW: Final = BytesSerde()


class TaskHandler:
    """Runs the jobs of one task."""

    def __init__(self, function: TaskFunction, options: TaskOptions) -> None:
        self._function = function
        self._task = function.task
        self._options = options
        self._recorder = TaskName(self._task.service, f"{self._task.handler}__started")
        self._step_options = restate.RunOptions[bytes](
            serde=_RAW,
            max_attempts=options.retries + 1,
            initial_retry_interval=FIRST_RETRY,
            max_retry_interval=RETRY_MAX,
        )

    def add_to(self, service: restate.Service) -> None:
        """Define the handlers that the task needs."""

        async def run(ctx: restate.Context, body: bytes) -> bytes:
            return await self._handle(ctx, body)

        async def record(ctx: restate.Context, _body: bytes) -> None:
            """Records that a job has started, so that an interrupted job does not run again."""

        # The version of the code is a digest of the source tree that has this module.
        run.__module__ = record.__module__ = self._function.function.__module__
        run.__doc__ = self._function.function.__doc__
        define = partial(service.handler, accept="*/*", input_serde=_RAW)
        if not self._options.rerun_after_crash:
            # The policy covers crashes. An orderly stop uses no attempt, so it needs the record.
            define(self._recorder.handler)(record)
            once = restate.InvocationRetryPolicy(max_attempts=1, on_max_attempts="kill")
            define = partial(define, invocation_retry_policy=once)
        if (limit_s := self._options.time_limit_s) is not None:
            FUNCTIONS[self._task] = self._function
            timeout = timedelta(seconds=limit_s + job_process.START_S_MAX)
            define = partial(define, abort_timeout=timeout)
        define(self._task.handler, output_serde=_RAW)(run)

    async def _handle(self, ctx: restate.Context, body: bytes) -> bytes:
        request = ctx.request()
        expiry = request.headers.get(node_calls.EXPIRY_HEADER)
        attempt = JobAttempt(
            request.id,
            f"{request.id}/{ctx.uuid()}",
            body.decode(errors="replace"),
            None if expiry is None else float(expiry),
        )
        is_async = self._function.is_async and self._time_limit_s is None
        step = self._run_on_loop if is_async else self._run_in_thread
        return await ctx.run_typed(self._task.handler, step, self._step_options, attempt)

    def _run_in_thread(self, attempt: JobAttempt) -> bytes:
        _check_expiry(attempt)
        if record := self._record_of_start(attempt):
            ask(record)
        if (limit_s := self._time_limit_s) is None:
            return self._function.call(attempt).encode()
        return job_process.run(self._function, attempt, limit_s).encode()

    async def _run_on_loop(self, attempt: JobAttempt) -> bytes:
        _check_expiry(attempt)
        if record := self._record_of_start(attempt):
            await aask(record)
        return (await self._function.acall(attempt)).encode()

    @property
    def _time_limit_s(self) -> float | None:
        """No process can follow virtual time, so a job has no limit there."""
        limit_s = self._options.time_limit_s
        return None if limit_s is None or is_virtual() else limit_s

    def _record_of_start(self, attempt: JobAttempt) -> NodeCall[None] | None:
        if self._options.rerun_after_crash or open_node() is None or is_virtual():
            return None
        return partial(node_calls.record_start, self._recorder, attempt.unique_id)


def _check_expiry(attempt: JobAttempt) -> None:
    if attempt.expires_at_s is not None and now_s() > attempt.expires_at_s:
        text = "the job has expired before it could start"
        raise restate.TerminalError(text, HTTPStatus.REQUEST_TIMEOUT.value)
