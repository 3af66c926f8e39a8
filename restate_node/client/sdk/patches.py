"""The one module that changes how Restate's SDK for Python runs handlers.

The docstring of the package lists each patch with its reason.

`number_steps` changes no behaviour, and applies to any process that imports this package. `install`
adds the rest. Both leave out the hooks that `compatibility` rejects.

Applications import this module, so it MUST need only the standard library.
"""

from __future__ import annotations

import asyncio
import logging
import sys
from collections.abc import Coroutine
from datetime import timedelta
from functools import cache, partial
from types import SimpleNamespace
from typing import Any, Final

from restate_node.client.sdk.compatibility import NUMBERS, ORDER, STEPS, missing_guarantees
from restate_node.client.sdk.ordered_waits import OrderedWaits, WaitsChanged
from restate_node.client.sdk.step_context import (
    ATTEMPT,
    STEP,
    UNSEEN,
    HookedAttempt,
    RunningStep,
    logger,
    should_stop,
)
from restate_node.client.sdk.step_function import (
    Function,
    drop_tracebacks,
    escape_surrogates,
    refuse_if_stray,
    report_last_attempt,
    step_result,
)
from restate_node.client.sdk.step_host import STEP_HOST
from restate_node.types.workers.link import HOOK_HEADER

MODULE: Final = "restate.server_context"
START_TURNS: Final = 4
"""In this many turns of the loop, a task that the handler has just created reaches its
first wait.
"""
OWN_TASKS: Final = (
    "ServerInvocationContext._create_fetch_result_coroutine.<locals>.fetch_result",
    "ReceiveChannel.__init__.<locals>.loop",
)
"""The SDK's most frequent tasks that run no handler and no step."""
_SERIALIZED: Final = SimpleNamespace(serialize=bytes)

_sdk: Any = None
_plain: Final = SimpleNamespace()
"""The original functions of the SDK that hooks have replaced."""


@cache
def number_steps() -> list[str]:
    """Patch the SDK so that steps have positions. The SDK MUST be loaded.

    Returns the guarantees that this version of the SDK cannot give.
    """
    global _sdk
    _sdk = sys.modules.get(MODULE)
    if NUMBERS not in (lost := missing_guarantees(_sdk)):
        _sdk.VMWrapper.hooked = UNSEEN
        _replace(_sdk.VMWrapper, __init__=_begin_attempt, sys_run=_add_step)
        _replace(_sdk.ServerInvocationContext, create_run_coroutine=_follow_step)
    return lost


@cache
def install() -> None:
    """Add all hooks that fit the loaded SDK, and warn of the others."""
    if lost := number_steps():
        logger.warning(
            "this restate-sdk is not fully supported, so %s: upgrade restate-node", "; ".join(lost)
        )
    if STEPS in lost:
        return
    contexts = _sdk.ServerInvocationContext
    contexts.create_run_coroutine = _run_step
    _replace(contexts, create_poll_or_cancel_coroutine=_wait, must_take_notification=_take)
    _replace(contexts, sleep=_sleep, do_raw_call=_call)
    _replace(_sdk, invoke_handler=_invoke)
    _replace(_sdk.ServerTeardownEvent, is_set=_has_attempt_finished)
    logging.getLogger(MODULE).addFilter(_is_news)
    if ORDER not in lost:
        _replace(_sdk.LazyFuture, __await__=_await_future)


def _replace(owner: object, **hooks: Function) -> None:
    for name, hook in hooks.items():
        setattr(_plain, name.strip("_"), getattr(owner, name))
        setattr(owner, name, hook)


# ---------------------------------------------------------------- positions


def _begin_attempt(machine: Any, *arguments: Any, **named: Any) -> None:
    _plain.init(machine, *arguments, **named)
    # With explicit recovery, an attempt skips the steps of earlier ones.
    machine.hooked = HookedAttempt(has_positions=not named.get("explicit_recovery"))
    ATTEMPT.set(machine.hooked)  # The handler runs in this task.


def _add_step(machine: Any, name: str, *more: Any) -> Any:
    step, attempt = _plain.sys_run(machine, name, *more), machine.hooked
    position = len(attempt.steps) if attempt.has_positions else None
    attempt.steps[step.handle] = position, name
    if step.replayed and attempt.host:
        attempt.host.forget_step(position)
    return step


async def _follow_step(context: Any, handle: int, *arguments: Any, **named: Any) -> None:
    STEP.set(step := RunningStep(context, handle, context.vm.hooked))  # It has a task of its own.
    try:
        await _plain.create_run_coroutine(context, handle, *arguments, **named)
    finally:
        step.is_over = True


# ---------------------------------------------------------------- steps


async def _run_step(
    context: Any, handle: int, action: Function, serde: Any, *options: Any, **named: Any
) -> None:
    step = RunningStep(context, handle, context.vm.hooked)
    outcome = partial(step_result, step, action, serde)
    try:
        await _plain.create_run_coroutine(context, handle, outcome, _SERIALIZED, *options, **named)
    except Exception:  # The state machine raises when a failure ends the attempt.
        step.attempt.has_failed_step = True
        raise
    else:
        if step.failure is not None:
            await report_last_attempt(step, step.failure)
    finally:
        if step.raised is not None:
            drop_tracebacks(step)


def _is_news(record: logging.LogRecord) -> bool:
    """A log filter that drops the SDK's own record of a failed step.

    The SDK logs that failure as an error of its state machine, without the user's code.
    """
    attempt = ATTEMPT.get()
    return attempt is None or not (attempt.has_failed_step and record.exc_info)


def _has_attempt_finished(event: object) -> bool:
    """Replace `ServerTeardownEvent.is_set`.

    A `def` step may poll this event to learn of a cancellation, which waits for the step.
    """
    step = STEP.get()
    is_hosted = step is not None and not step.is_over and step.attempt.host is not None
    return should_stop() if is_hosted else _plain.is_set(event)


# ---------------------------------------------------------------- handlers


async def _invoke(*arguments: Any, ctx: Any, **named: Any) -> bytes:
    attempt: HookedAttempt = ctx.vm.hooked
    attempt.task = asyncio.current_task()
    attempt.context = ctx
    if (codec := named.get("journal_codec")) is not None and HOOK_HEADER in ctx.attempt_headers:
        named["in_buffer"] = codec.encode(named["in_buffer"])
    if attempt.has_positions and (host := STEP_HOST.get()) is not None:
        attempt.host = host
        is_explicit = getattr(ctx.vm, "explicit_cancellation", False)
        host.begin(ctx.invocation.random_seed, codec, is_cancellable=not is_explicit)
    try:
        return await _plain.invoke_handler(*arguments, ctx=ctx, **named)
    except asyncio.CancelledError as error:
        refuse_if_stray(error)
        raise
    except Exception as error:
        host = attempt.host
        if host and host.has_running_steps and not isinstance(error, _sdk.TerminalError):
            attempt.note_handler_error(error)
            if getattr(ctx.handler, "context_managers", None):  # The SDK closes them next.
                await _outlast_steps(ctx, attempt)
        escape_surrogates(error)
        raise
    except BaseExceptionGroup as group:  # The SDK knows its own exceptions only outside of a group.
        if group.subgroup(_sdk.SdkInternalBaseException) is None:  # pyright: ignore
            raise
        raise _sdk.SdkInternalException from None
    finally:
        attempt.task = attempt.context = None


async def _wait(context: Any, target: Any) -> None:
    attempt: HookedAttempt = context.vm.hooked
    try:
        # The result of a new step comes only after all new tasks have begun.
        is_new_step = getattr(target, "handle", None) in context.run_coros_to_execute
        is_new_step = is_new_step and not context.vm.is_replaying()
        if (is_new_step or await _waits_alone(attempt, target)) and attempt.waits is None:
            try:
                return await _poll(context, attempt, target)
            except WaitsChanged:
                pass
        if attempt.waits is None:
            attempt.waits = OrderedWaits(_SdkPoller(context, attempt))
        await attempt.waits.wait(target)
    except asyncio.CancelledError:
        attempt.abandoned += tuple(_handles(target))
        if attempt.host is not None:
            await attempt.host.outlast_threads()
        raise


async def _waits_alone(attempt: HookedAttempt, target: Any) -> bool:
    if ORDER in number_steps():
        return True
    for _ in range(START_TURNS if attempt.waits is None else 0):
        await asyncio.sleep(0)
    return len(_handles(target)) == 1


async def _poll(context: Any, attempt: HookedAttempt, target: Any) -> None:
    try:
        attempt.polling_since_s = attempt.loop.time()
        attempt.is_polling = True
        try:
            await _plain.create_poll_or_cancel_coroutine(context, target)
        finally:
            attempt.is_polling = False
    except _sdk.TerminalError:
        if attempt.host is not None:
            await context.take_and_send_output()  # Its callees are cancelled meanwhile.
            await attempt.host.stop_steps()
        raise
    except (_sdk.SdkInternalBaseException, _sdk.DisconnectedException):
        await _outlast_steps(context, attempt)
        raise


async def _take(context: Any, handle: int) -> Any:
    attempt: HookedAttempt = context.vm.hooked
    if attempt.host and handle in attempt.steps:
        attempt.host.forget_step(attempt.steps[handle][0])
    try:
        return await _plain.must_take_notification(context, handle)
    except _sdk.SdkInternalBaseException:
        await _outlast_steps(context, attempt)
        raise


async def _outlast_steps(context: Any, attempt: HookedAttempt) -> None:
    """Send the attempt's last output, and then wait for its steps.

    So the node learns at once that the attempt has ended, and the handler only after its steps.
    """
    if attempt.host is not None:
        await context.take_and_send_output()
        await attempt.host.outlast_steps()


def _sleep(context: Any, delta: timedelta, *arguments: Any, **named: Any) -> Any:
    return _plain.sleep(context, max(delta, timedelta()), *arguments, **named)


def _call(*arguments: Any, **named: Any) -> Any:
    """Replace the SDK's `do_raw_call`, to treat a negative delay as none.

    The fourth argument is the user's value. Among the later arguments, only the delay is a
    duration.
    """
    if named.get("send_delay"):
        named["send_delay"] = _unless_negative(named["send_delay"])
    return _plain.do_raw_call(*arguments[:4], *map(_unless_negative, arguments[4:]), **named)


def _unless_negative(value: object) -> object:
    return None if isinstance(value, timedelta) and value < timedelta() else value


# ---------------------------------------------------------------- concurrent coroutines


def _await_future(future: Any) -> Any:
    attempt = ATTEMPT.get()
    if attempt is not None and attempt.task is not None:
        if attempt.is_polling:
            caller = sys._getframe(2)  # pyright: ignore[reportPrivateUsage]
            attempt.note_wait_during_poll(caller.f_code.co_filename, caller.f_lineno)
        if attempt.waits is None and asyncio.current_task() is not attempt.task:
            attempt.waits = OrderedWaits(_SdkPoller(attempt.context, attempt))
        if attempt.waits is not None:
            attempt.waits.note_activity()
    return future.get().__await__()


class _SdkPoller:
    """The `Poller` of the real SDK."""

    def __init__(self, context: Any, attempt: HookedAttempt) -> None:
        self._context = context
        self._attempt = attempt
        self._is_interrupted = False
        self._plain_progress = context.vm.do_progress
        context.vm.do_progress = self._progress

    async def poll_any(self, targets: list[Any]) -> None:
        if self._attempt.is_polling:  # The poll from before the second coroutine ends first.
            await asyncio.sleep(0.001)
            raise WaitsChanged
        self._attempt.has_ordered_polls = True
        self._is_interrupted = False
        combine = sys.modules["restate.vm"].FirstCompletedUnresolvedFuture
        first = combine(targets) if len(targets) > 1 else targets[0]
        await _poll(self._context, self._attempt, first)

    def is_complete(self, target: Any) -> bool:
        needed = all if type(target).__name__ == "AllCompletedUnresolvedFuture" else any
        return needed(map(self._context.vm.is_completed, _handles(target)))

    def interrupt(self) -> None:
        if self._attempt.is_polling and not self._is_interrupted:
            self._is_interrupted = True
            wake_up = {"type": "restate.run_completed", "data": None}
            self.spawn(self._context.receive.enqueue_restate_event(wake_up))

    def spawn(self, work: Coroutine[Any, Any, None]) -> None:
        self._context.tasks.add(asyncio.create_task(work))

    def _progress(self, target: Any) -> Any:
        if self._is_interrupted:
            raise WaitsChanged
        return self._plain_progress(target)


def _handles(target: Any) -> list[int]:
    if hasattr(target, "children"):
        return [handle for child in target.children for handle in _handles(child)]
    return [target.handle]
