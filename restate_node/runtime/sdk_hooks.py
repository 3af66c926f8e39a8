"""The one module that changes how Restate's SDK for Python runs handlers.

    hook                              gives
    VMWrapper.sys_run                 each step its position in the journal
    create_run_coroutine              the step to its `StepHost`, and its failure to the log
    create_poll_or_cancel_coroutine   a handler its cancellation or its end only after its steps
    LazyFuture.__await__              concurrent coroutines to `ordered_waits`
    sleep, do_raw_call                a negative delay the meaning "now"

`number_steps` changes no behaviour, and applies to any process that imports this package. `install`
adds the rest. Both leave out the hooks whose `_NEEDS` the SDK does not meet.

Applications import this module, so it MUST need only the standard library.
"""

from __future__ import annotations

import asyncio
import concurrent.futures
import inspect
import logging
import sys
from collections.abc import Callable, Coroutine
from contextvars import ContextVar, copy_context
from datetime import timedelta
from functools import cache, partial, reduce
from types import SimpleNamespace
from typing import Any, Final, TypeAlias

from restate_node.runtime.ordered_waits import OrderedWaits, WaitsChanged
from restate_node.runtime.step_host import STEP_HOST, StepCall, StepHost
from restate_node.types.execution.step_codes import UNSERIALIZABLE_RESULT

MODULE: Final = "restate.server_context"
logger = logging.getLogger("restate_node.steps")
on_last_attempt: Final[list[Callable[[Exception], None]]] = []
"""These get the error of a step that has no attempt left. The SDK sends only its message."""

NUMBERS: Final = "a retried step may leave its text in a stream"
STEPS: Final = "a running step may be started again"
ORDER: Final = "concurrent coroutines may stall, or get each other's results"
_CONTEXT: Final = "ServerInvocationContext."
_NEEDS: Final = {
    NUMBERS: {
        "VMWrapper.__init__": "headers",
        "VMWrapper.sys_run": "name",
        _CONTEXT + "run_typed": "sys_run create_run_coroutine",
        _CONTEXT + "create_run_coroutine": "handle action serde serialize vm",
    },
    STEPS: {
        "invoke_handler": "ctx",
        "RetryableError.__init__": "status_code",
        "ServerTeardownEvent.is_set": "",
        _CONTEXT + "__init__": "invocation random_seed run_coros_to_execute",
        _CONTEXT + "enter": "invoke_handler SdkInternalBaseException DisconnectedException",
        _CONTEXT + "sleep": "delta",
        _CONTEXT + "do_raw_call": "service handler input_param send_delay",
        _CONTEXT + "must_take_notification": "handle",
        _CONTEXT + "create_poll_or_cancel_coroutine": "take_and_send_output TerminalError",
    },
    ORDER: {
        "LazyFuture.__await__": "get",
        "VMWrapper.is_completed": "handle",
        "ReceiveChannel.enqueue_restate_event": "",
        _CONTEXT + "create_poll_or_cancel_coroutine": "do_progress receive tasks",
    },
}
"""What happens without a group of hooks; its functions, and names that they must use. Each group
needs those before it.
"""
START_TURNS: Final = 4
START_S_MAX: Final = 0.05
"""Within these, a task that the handler has just created reaches its first wait."""
OWN_TASKS: Final = (
    "ServerInvocationContext._create_fetch_result_coroutine.<locals>.fetch_result",
    "ReceiveChannel.__init__.<locals>.loop",
)
"""The SDK's most frequent tasks that run no handler and no step."""
_UNNUMBERED: Final[tuple[Any, str]] = None, ""
_SERIALIZED: Final = SimpleNamespace(serialize=bytes)

Function: TypeAlias = Callable[..., Any]


class StrayCancellation(RuntimeError):
    """Takes the place of a `CancelledError` from a handler or step that is not cancelled. The SDK
    would take that for the end of the attempt, and report nothing.
    """

    def __init__(self) -> None:
        super().__init__("the code has raised CancelledError, as when it awaits a cancelled task")


class RunningStep:
    """A step, for the code within it."""

    is_over = False
    failure: Exception | None = None

    def __init__(self, context: Any, handle: int, attempt: HookedAttempt) -> None:
        self.context = context
        self.handle = handle
        self.attempt = attempt
        self.position, self.name = attempt.steps.get(handle, _UNNUMBERED)


class HookedAttempt:
    """What the hooks know of one attempt."""

    host: StepHost | None = None
    task: asyncio.Task[Any] | None = None
    context: Any = None
    """Both while its handler runs."""
    poller: _SdkPoller | None = None
    """Only once its handler waits for several things."""
    is_polling = False
    polling_since_s = 0.0
    has_failed_step = False
    """The failure of a step has ended it."""
    abandoned: tuple[int, ...] = ()
    """The handles of waits that were cancelled, as by `asyncio.timeout`."""

    def __init__(self, *, has_positions: bool) -> None:
        self.has_positions = has_positions
        self.loop: Any = asyncio._get_running_loop()  # pyright: ignore[reportPrivateUsage]
        self.steps: dict[int, tuple[Any, str]] = {}
        """Position or None, and name, by handle."""


ATTEMPT: Final = ContextVar[HookedAttempt | None]("attempt", default=None)
STEP: Final = ContextVar[RunningStep | None]("step", default=None)
_UNSEEN: Final = HookedAttempt(has_positions=False)
"""Stands for the attempts that have begun before `number_steps`."""
_sdk: Any = None
_plain: Final = SimpleNamespace()
"""The functions of the SDK that hooks have replaced."""


def should_stop() -> bool:
    """Whether the result of the calling step is no longer needed, because its invocation is
    cancelled, killed or has ended. A long `def` step can ask this, and then return or raise.
    Outside of steps it is False.
    """
    if (step := STEP.get()) is None:
        return False
    host = step.attempt.host
    return step.is_over if host is None else host.should_stop()


def attempt_of(context: object) -> HookedAttempt | None:
    """None for a session, and for an attempt that has begun before `number_steps`."""
    attempt = getattr(getattr(context, "vm", None), "hooked", _UNSEEN)
    return attempt if attempt is not _UNSEEN and hasattr(context, "create_run_coroutine") else None


@cache
def number_steps() -> list[str]:
    """The SDK MUST be loaded. Returns the keys of the `_NEEDS` that it does not meet."""
    global _sdk
    _sdk = sys.modules.get(MODULE)
    fits = [all(_fits(*need) for need in group.items()) for group in _NEEDS.values()]
    lost = list(_NEEDS)[[*fits, False].index(False) :]
    if NUMBERS not in lost:
        _sdk.VMWrapper.hooked = _UNSEEN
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
    if not hasattr(_sdk, "SingleUnresolvedFuture"):
        _replace(_sdk.VMWrapper, take_output=_take_output)
    logging.getLogger(MODULE).addFilter(_is_news)
    if ORDER not in lost:
        _replace(_sdk.LazyFuture, __await__=_await_future)


def _fits(path: str, names: str) -> bool:
    try:
        code = inspect.unwrap(reduce(getattr, path.split("."), _sdk)).__code__
    except AttributeError:
        return False
    codes: list[Any] = [code, *filter(inspect.iscode, code.co_consts)]
    return set(names.split()) <= {name for one in codes for name in one.co_names + one.co_varnames}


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
    if type(step) is int:  # Before SDK 1.0, it is only the handle.
        attempt.steps[step] = position, name
    else:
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
    outcome = partial(_outcome, step, action, serde)
    try:
        await _plain.create_run_coroutine(context, handle, outcome, _SERIALIZED, *options, **named)
    except Exception:  # The state machine raises when a failure ends the attempt.
        step.attempt.has_failed_step = True
        raise
    if step.failure is not None:
        for report in on_last_attempt:
            report(step.failure)


async def _outcome(step: RunningStep, action: Function, serde: Any) -> bytes:
    is_async = inspect.iscoroutinefunction(action)
    work = partial(_work, step, action, serde, is_async)
    host = step.attempt.host
    try:
        if host is None:
            return await work()
        return await host.run_step(StepCall(step.position, step.name, work, is_async))
    except _sdk.TerminalError:
        raise
    except Exception as error:
        step.failure = error
        # An attempt reports one failure. A second one waits for the next attempt.
        if host is not None and not step.attempt.has_failed_step:
            host.forget_step(step.position)
        raise


async def _work(step: RunningStep, action: Function, serde: Any, is_async: bool) -> bytes:
    STEP.set(step)
    try:
        if not is_async:
            job = partial(_work_in_thread, step, action, serde)
            return await asyncio.get_running_loop().run_in_executor(None, copy_context().run, job)
        try:
            return _serialized(step, await action(), serde)
        except asyncio.CancelledError as error:
            _refuse_if_stray(error)
            raise
    except Exception as error:
        _log_failure(step, error)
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
    except (_sdk.TerminalError, _sdk.RetryableError):
        raise
    except Exception as error:
        text = (
            f"the step {step.name!r} has returned a {type(result).__qualname__} that cannot be "
            f"serialized ({error}): return JSON, or give the step a serde"
        )
        raise _sdk.RetryableError(text, status_code=UNSERIALIZABLE_RESULT) from error


def _log_failure(step: RunningStep, error: Exception) -> None:
    """A terminal error is an answer that the handler has chosen, and no bug."""
    is_meant = isinstance(error, _sdk.TerminalError) or should_stop()
    level = logging.INFO if is_meant else logging.ERROR
    invocation = step.context.invocation.invocation_id
    logger.log(level, "the step %r of %s has failed", step.name, invocation, exc_info=error)
    if not is_meant and (sentry := sys.modules.get("sentry_sdk")) is not None:
        sentry.capture_exception(error)  # From release 3 on, it ignores the log by default.


def _is_news(record: logging.LogRecord) -> bool:
    """The SDK logs a failed step as an error of its state machine, without the user's code."""
    attempt = ATTEMPT.get()
    return attempt is None or not (attempt.has_failed_step and record.exc_info)


def _refuse_if_stray(error: asyncio.CancelledError) -> None:
    if (task := asyncio.current_task()) is not None and not task.cancelling():
        raise StrayCancellation from error


def _has_attempt_finished(event: object) -> bool:
    """A `def` step may poll this event to learn of a cancellation, which waits for the step."""
    step = STEP.get()
    is_hosted = step is not None and not step.is_over and step.attempt.host is not None
    return should_stop() if is_hosted else _plain.is_set(event)


# ---------------------------------------------------------------- handlers


async def _invoke(*arguments: Any, ctx: Any, **named: Any) -> bytes:
    attempt: HookedAttempt = ctx.vm.hooked
    attempt.task = asyncio.current_task()
    attempt.context = ctx
    if attempt.has_positions and (host := STEP_HOST.get()) is not None:
        attempt.host = host
        codec, is_explicit = (
            named.get("journal_codec"),
            getattr(ctx.vm, "explicit_cancellation", False),
        )
        host.begin(ctx.invocation.random_seed, codec, is_cancellable=not is_explicit)
    try:
        return await _plain.invoke_handler(*arguments, ctx=ctx, **named)
    except asyncio.CancelledError as error:
        _refuse_if_stray(error)
        raise
    except Exception as error:
        _leave_steps(attempt, error)
        raise
    except BaseExceptionGroup as group:  # The SDK knows its own exceptions only outside of a group.
        if group.subgroup(_sdk.SdkInternalBaseException) is None:  # pyright: ignore
            raise
        raise _sdk.SdkInternalException from None
    finally:
        attempt.task = attempt.context = None


def _leave_steps(attempt: HookedAttempt, error: BaseException) -> None:
    """The handler has raised. Its steps go on, except those for which its own timeout is over."""
    if (
        attempt.host is None
        or not attempt.host.has_running_steps
        or isinstance(error, _sdk.TerminalError)
    ):
        return
    if not _is_timeout(error):
        _warn_of_blocks(type(error).__name__)
        return
    for handle in filter(attempt.steps.__contains__, attempt.abandoned):
        attempt.host.cancel_step(attempt.steps[handle][0])


@cache
def _warn_of_blocks(error: str) -> None:
    logger.warning(
        "a handler has raised %s beside a running step, and has left its `with` blocks: open what "
        "a step uses within the step",
        error,
    )


def _is_timeout(error: BaseException) -> bool:
    inner = filter(None, (error.__context__, *getattr(error, "exceptions", ())))
    return isinstance(error, TimeoutError) or any(map(_is_timeout, inner))


async def _wait(context: Any, target: Any) -> None:
    attempt: HookedAttempt = context.vm.hooked
    try:
        # The result of a new step comes only after all new tasks have begun.
        is_new_step = getattr(target, "handle", None) in context.run_coros_to_execute
        is_new_step = is_new_step and not context.vm.is_replaying()
        if (is_new_step or await _waits_alone(attempt, target)) and attempt.poller is None:
            try:
                return await _poll(context, attempt, target)
            except WaitsChanged:
                pass
        attempt.poller = attempt.poller or _SdkPoller(context, attempt)
        if attempt.host and not attempt.steps.keys() >= set(_handles(target)):
            attempt.host.note_other_wait()
        await attempt.poller.waits.wait(target)
    except asyncio.CancelledError:
        attempt.abandoned += tuple(_handles(target))
        if attempt.host is not None:
            await attempt.host.outlast_threads()
        raise


async def _waits_alone(attempt: HookedAttempt, target: Any) -> bool:
    if ORDER in number_steps():
        return True
    for _ in range(START_TURNS if attempt.poller is None else 0):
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
    """The node learns of the attempt's end at once, and the handler only after its steps."""
    if attempt.host is not None:
        await context.take_and_send_output()
        await attempt.host.outlast_steps()


def _sleep(context: Any, delta: timedelta, *arguments: Any, **named: Any) -> Any:
    return _plain.sleep(context, max(delta, timedelta()), *arguments, **named)


def _call(*arguments: Any, **named: Any) -> Any:
    """The fourth argument is the user's value. Of the later ones, only the delay is a duration."""
    if named.get("send_delay"):
        named["send_delay"] = _unless_negative(named["send_delay"])
    return _plain.do_raw_call(*arguments[:4], *map(_unless_negative, arguments[4:]), **named)


def _unless_negative(value: object) -> object:
    return None if isinstance(value, timedelta) and value < timedelta() else value


def _take_output(machine: Any) -> bytes | None:
    """After a cancelled attempt, an SDK before 1.0 would send empty output without end."""
    return _plain.take_output(machine) or None


# ---------------------------------------------------------------- concurrent coroutines


def _await_future(future: Any) -> Any:
    attempt = ATTEMPT.get()
    if attempt is not None and attempt.task is not None:
        if attempt.is_polling and attempt.has_positions and _has_other_waits(attempt):
            caller = sys._getframe(2)  # pyright: ignore[reportPrivateUsage]
            _warn_of_order(caller.f_code.co_filename, caller.f_lineno)
        if attempt.poller is None and asyncio.current_task() is not attempt.task:
            attempt.poller = _SdkPoller(attempt.context, attempt)
        if attempt.poller is not None:
            attempt.poller.waits.note_activity()
    return future.get().__await__()


def _has_other_waits(attempt: HookedAttempt) -> bool:
    """A task that only begins may meet the handler's first poll, which is harmless."""
    if attempt.poller is None or not attempt.poller.has_polled:
        return attempt.loop.time() - attempt.polling_since_s > START_S_MAX
    return bool(attempt.poller.waits)


@cache
def _warn_of_order(file: str, line: int) -> None:
    logger.warning(
        "%s:%d: this asyncio task has waited for something outside of the journal, while another "
        "task uses ctx. A replay may swap their results: move that wait into a step, or use "
        "restate.gather",
        file,
        line,
    )


class _SdkPoller:
    """See `Poller`. Before SDK 1.0, a target is a list of handles, of which any one suffices."""

    def __init__(self, context: Any, attempt: HookedAttempt) -> None:
        self._context = context
        self._attempt = attempt
        self.has_polled = False
        self._is_interrupted = False
        self._plain_progress = context.vm.do_progress
        context.vm.do_progress = self._progress
        self.waits = OrderedWaits(self)

    async def poll_any(self, targets: list[Any]) -> None:
        if self._attempt.is_polling:  # The poll from before the second coroutine ends first.
            await asyncio.sleep(0.001)
            raise WaitsChanged
        self.has_polled = True
        self._is_interrupted = False
        if not hasattr(_sdk, "SingleUnresolvedFuture"):
            first = [handle for target in targets for handle in target]
        else:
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
    return [target.handle] if hasattr(target, "handle") else target
