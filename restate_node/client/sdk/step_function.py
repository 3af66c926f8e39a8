"""Calls the function of a step, serializes its result, and logs its failure.

Applications import this module, so it MUST need only the standard library.
"""

from __future__ import annotations

import asyncio
import concurrent.futures
import inspect
import logging
import sys
import traceback
from collections.abc import Callable
from contextvars import copy_context
from functools import partial
from typing import Any, Final, TypeAlias, cast

from restate_node.client.sdk.endpoint import is_task
from restate_node.client.sdk.step_context import STEP, RunningStep, logger, should_stop
from restate_node.client.sdk.step_host import StepCall
from restate_node.types.execution.step_codes import (
    UNSERIALIZABLE_RESULT,
    StepError,
    both_ends,
    from_users_code,
    is_own_file,
)

REPORTED_CHARACTERS_MAX: Final = 4096
REASON_CHARACTERS_MAX: Final = 300
on_last_attempt: Final[list[Callable[[Exception], None]]] = []
"""Callbacks that get the error of a step that has no attempt left."""

Function: TypeAlias = Callable[..., Any]


class StrayCancellation(RuntimeError):
    """Replaces a `CancelledError` that a handler or step raises without being cancelled.

    The SDK would take the `CancelledError` for the end of the attempt, and report nothing.
    """

    def __init__(self) -> None:
        super().__init__("the code has raised CancelledError, as when it awaits a cancelled task")


async def step_result(step: RunningStep, action: Function, serde: Any) -> bytes:
    """Run the step, and return its serialized result. Raises the step's exception.

    If the attempt's host is already running this step, wait for that execution instead.
    """
    is_async = inspect.iscoroutinefunction(action)
    work = partial(_work, step, action, serde, is_async)
    host = step.attempt.host
    try:
        if host is None:
            return await work()
        return await host.run_step(StepCall(step.position, step.name, work, is_async))
    except _errors().TerminalError as error:
        step.raised = error
        raise
    except Exception as error:
        step.raised = step.failure = error
        # An attempt reports one failure. A second one waits for the next attempt.
        if host is not None and not step.attempt.has_failed_step:
            host.forget_step(step.position)
        raise


async def report_last_attempt(step: RunningStep, error: Any) -> None:
    """Report the error of a step's last attempt, with its traceback. The SDK turns the error into
    the step's result, which has no traceback.
    """
    for report in on_last_attempt:
        report(error)
    if step.attempt.host is not None:
        is_retryable = isinstance(error, _errors().RetryableError)
        code, message = (error.status_code, error.message) if is_retryable else (500, repr(error))
        frames = from_users_code(_escaped("".join(traceback.format_exception(error))))
        texts = message[:REPORTED_CHARACTERS_MAX], both_ends(frames, REPORTED_CHARACTERS_MAX)
        await step.attempt.host.report_error(step.context, StepError(step.name, code, *texts))


def drop_tracebacks(step: RunningStep) -> None:
    """Free the local variables of a failed job, once its error is reported. Reference cycles keep
    the error until a full collection, which may come only after many further jobs.
    """
    errors: list[BaseException | None] = [step.raised] if is_task(step.context.handler) else []
    seen = set[int]()
    while errors:
        if (error := errors.pop()) is not None and id(error) not in seen:
            seen.add(id(error))
            error.__traceback__ = None
            errors += error.__cause__, error.__context__
            if isinstance(error, BaseExceptionGroup):
                errors += cast("BaseExceptionGroup[BaseException]", error).exceptions


async def _work(step: RunningStep, action: Function, serde: Any, is_async: bool) -> bytes:
    STEP.set(step)
    try:
        if not is_async:
            job = partial(_work_in_thread, step, action, serde)
            return await asyncio.get_running_loop().run_in_executor(None, copy_context().run, job)
        try:
            return _serialized(step, await action(), serde)
        except asyncio.CancelledError as error:
            refuse_if_stray(error)
            raise
    except Exception as error:
        _log_failure(step, error)
        escape_surrogates(error)
        raise
    finally:
        step.is_over = True


def _work_in_thread(step: RunningStep, action: Function, serde: Any) -> bytes:
    try:
        return _serialized(step, action(), serde)
    except (asyncio.CancelledError, concurrent.futures.CancelledError) as error:
        raise StrayCancellation from error
    except StopIteration as error:  # No future can have it.
        raise RuntimeError("the step has raised StopIteration") from error


def _serialized(step: RunningStep, result: object, serde: Any) -> bytes:
    try:
        return b"" + serde.serialize(result)
    except (_errors().TerminalError, _errors().RetryableError):
        raise
    except Exception as error:
        text = (
            f"the step {step.name!r} has returned a {type(result).__qualname__} that cannot be "
            f"serialized ({error}): return JSON, or give the step a serde"
        )
        raise _errors().RetryableError(text, status_code=UNSERIALIZABLE_RESULT) from error


def _log_failure(step: RunningStep, error: Exception) -> None:
    """Log a failed step. A terminal error is the handler's own answer, so its level is INFO. A
    `RetryableError` asks for a retry, so it gets one line.
    """
    is_meant = isinstance(error, _errors().TerminalError) or should_stop()
    if is_meant and is_task(step.context.handler):
        return  # A job logs its own end.
    level = logging.INFO if is_meant else logging.ERROR
    invocation = step.context.invocation.invocation_id
    if (reason := _reason_for_retry(error)) is not None:
        if not is_task(step.context.handler):
            logger.warning("the step %r of %s asks to run again: %s", step.name, invocation, reason)
        return
    frames = error.__traceback__
    while frames and frames.tb_next and is_own_file(frames.tb_frame.f_code.co_filename):
        frames = frames.tb_next
    shown = type(error), error, frames
    logger.log(level, "the step %r of %s has failed", step.name, invocation, exc_info=shown)
    if not is_meant and (sentry := sys.modules.get("sentry_sdk")) is not None:
        sentry.capture_exception(error)  # From release 3 on, it ignores the log by default.


def _reason_for_retry(error: Any) -> str | None:
    """The first line of a `RetryableError` that the user has raised. None for other errors."""
    if (
        not isinstance(error, _errors().RetryableError)
        or error.status_code == UNSERIALIZABLE_RESULT
    ):
        return None
    return str(error.message)[:REASON_CHARACTERS_MAX].partition("\n")[0]


def escape_surrogates(error: Exception) -> None:
    """Escape lone surrogates, such as half an emoji, in the text of an error.

    The SDK reports nothing of an error whose text is not valid UTF-8. The SDK's own errors are
    changed in place. For any other such error, this raises a RuntimeError with the escaped
    traceback.
    """
    if isinstance(error, (_errors().TerminalError, _errors().RetryableError)):
        if isinstance(message := vars(error).get("message"), str):
            vars(error)["message"] = _escaped(message)
    elif (text := "".join(traceback.format_exception(error))) != _escaped(text):
        escaped = RuntimeError(_escaped(repr(error)))
        escaped.add_note(_escaped(text))
        raise escaped from None


def _escaped(text: str) -> str:
    return text.encode(errors="backslashreplace").decode()


def refuse_if_stray(error: asyncio.CancelledError) -> None:
    if (task := asyncio.current_task()) is not None and not task.cancelling():
        raise StrayCancellation from error


def _errors() -> Any:
    return sys.modules["restate.exceptions"]
