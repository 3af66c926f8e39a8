"""Holds all uses of the insides of Restate's SDK for Python: for the embedded node, for
`restate-node dev`, and for the clusters of tests.

Each function works with all releases from `OLDEST` on. Slow tests run the oldest and the newest
one. An application of another SDK has no handlers and no serdes here.

Applications import this module, so it MUST need only the standard library.
"""

from __future__ import annotations

import concurrent.futures
import inspect
import re
import sys
from asyncio import AbstractEventLoop, CancelledError, current_task
from collections.abc import Callable, Iterator
from contextlib import AbstractAsyncContextManager, nullcontext
from contextvars import ContextVar
from dataclasses import dataclass
from functools import cache, partial, wraps
from importlib import import_module
from types import FrameType
from typing import Any, Final, TypeAlias
from urllib.parse import quote

from restate_node.runtime.sdk_endpoint import endpoint_of, is_codec_defined

OLDEST: Final = (0, 18)
LOGGERS: Final = ("restate.server", "restate.server_context", "restate.sessions._driver")
"""They log a traceback for each failed attempt, and for each replay that a check ends."""
_CONTEXTS: Final = "restate.server_context"
_STEP: Final = "create_run_coroutine"
_PROBE: Final = ContextVar[object]("probe")
_NUMBERS: Final = "restate_node_step_numbers"
"""The attribute of an attempt's state machine with the number of each step, by its handle."""
_IN_URLS: Final = "%/?:@!$&'()*+,;="
HIDDEN_CODEC: Final = (
    "the call was not sent, because middleware hides whether the application has a journal codec: "
    "keep what restate.app returns in an attribute of the middleware"
)

Function: TypeAlias = Callable[..., Any]
Patch: TypeAlias = tuple[object, str, Callable[[Any], Any]]
"""An owner, the name of its attribute, and what makes the replacement from the attribute."""


class UnusableSdk(Exception):
    """The SDK is missing, incomplete or too old. The message is one line with the remedy."""


class StrayCancellation(RuntimeError):
    """Takes the place of a `CancelledError` from a handler or step that is not cancelled."""

    def __init__(self) -> None:
        super().__init__("the code has raised CancelledError, as when it awaits a cancelled task")


@dataclass(frozen=True, slots=True)
class Serdes:
    """How a handler reads its argument and writes its result."""

    input: Any
    output: Any

    @property
    def has_own_input(self) -> bool:
        """Whether the user has written the serde of the argument."""
        return not _is_of_sdk(self.input)

    @property
    def has_own_output(self) -> bool:
        """Whether the user has written the serde of the result."""
        return not _is_of_sdk(self.output)

    @property
    def output_type(self) -> object:
        """The class that a serde of the SDK reads the result as, or None."""
        return getattr(self.output, "model", None)


@dataclass(slots=True)
class _FollowedStep:
    """A step that runs. `machine` is that of its attempt, and None after its end."""

    machine: object
    handle: int


_RUNNING: Final = ContextVar[_FollowedStep | None]("step", default=None)
_ATTEMPT: Final = ContextVar[object]("attempt", default=None)
"""The step numbers of the attempt that the code belongs to. They only identify it."""


@dataclass(frozen=True, slots=True)
class _Escaping:
    """Older releases leave it to their HTTP library to escape the keys in a path."""

    http: Any

    def post(self, path: str, **request: object) -> Any:
        return self.http.post(quote(path, _IN_URLS), **request)


def prepare() -> str | None:
    """Call this before an application gets requests. Returns one line with the remedy, if this
    process has loaded an SDK from before `OLDEST`.
    """
    follow_steps()
    release = _loaded_release()
    if release is None:
        return None
    numbers = tuple(map(int, re.findall(r"\d+", release)))
    if numbers < (1,):
        _end_empty_output()
    if numbers >= OLDEST:
        _fail_at_stray_cancellations()
        return None
    oldest = ".".join(map(str, OLDEST))
    return f"restate-sdk {release} is too old: pip install 'restate-sdk[client]>={oldest}'"


async def new_client(
    http: object,
    application: object,
    calling: Callable[[], AbstractAsyncContextManager[None]],
    refusal: Callable[[str], Exception] = UnusableSdk,
) -> Any:
    """The SDK's `RestateClient`, with the application's codec for values. It calls
    `http.post(path, headers=…, content=…)`, and does so within `calling` unless that is a send.
    A call raises `refusal` if middleware may hide a codec. Includes `prepare`. Raises UnusableSdk.
    """
    try:
        import_module("restate")
        if (reason := prepare()) is not None:
            raise UnusableSdk(reason)
        client = import_module("restate.client").Client
    except ImportError as error:
        raise UnusableSdk(
            "the client of the SDK is not installed: pip install 'restate-sdk[client]'"
        ) from error
    endpoint = endpoint_of(application)
    codec = getattr(endpoint, "journal_value_codec", None)
    if codec is None:
        made = client(_Escaping(http))  # Before 1.0.5 there are no codecs, and no argument for one.
    else:
        codec = codec if hasattr(codec, "encode") else await codec()
        made = client(_Escaping(http), journal_codec=codec)
    plain_post = made.post

    async def post(*arguments: object, **named: object) -> Any:
        if endpoint is None and application is not None and is_codec_defined():
            raise refusal(HIDDEN_CODEC)
        async with nullcontext() if named.get("send", True) else calling():
            return await plain_post(*arguments, **named)

    made.post = post
    return made


def handler_functions(application: object) -> list[Function]:
    """The user's function of each handler."""
    services = _services_of(application).values()
    return [handler.fn for service in services for handler in service.handlers.values()]


def describe_handler(function: object) -> tuple[str, str, Function] | None:
    """Service, name and the serializer of the argument, if the function is that of a handler."""
    try:
        handler = import_module("restate.handler").handler_from_callable(function)
    except (ValueError, TypeError):
        return None
    return handler.service_tag.name, handler.name, handler.handler_io.input_serde.serialize


def serdes_of(application: object, service: str, handler: str) -> Serdes | None:
    """The serdes of a handler, or None if the application lacks it."""
    handlers = getattr(_services_of(application).get(service), "handlers", {})
    formats = getattr(handlers.get(handler), "handler_io", None)
    return None if formats is None else Serdes(formats.input_serde, formats.output_serde)


def terminal_error(message: str, status: int) -> Exception:
    """An error after which the SDK does not retry."""
    return import_module("restate").TerminalError(message, status)


def follow_steps() -> None:
    """Number the steps of the attempts that begin from now on, if the SDK is loaded. It does not
    tell a step its position in the journal.
    """
    machine = getattr(sys.modules.get("restate.vm"), "VMWrapper", None)
    context = getattr(sys.modules.get(_CONTEXTS), "ServerInvocationContext", None)
    if hasattr(machine, "sys_run") and hasattr(context, _STEP):
        _follow_steps(machine, context)


def step_number(context: object) -> int | None:
    """How many steps the handler has begun before the one that the caller runs in. None outside of
    steps, and if `follow_steps` has not seen them all.
    """
    step = _followed_step(context)
    return None if step is None else getattr(step.machine, _NUMBERS, {}).get(step.handle)


def running_step(context: object) -> str | None:
    """Identifies the step that the caller runs in, alike in all attempts. None outside of steps.
    Empty if that is not known, as in a task of a step that began before `follow_steps`.
    """
    if (followed := _followed_step(context)) is not None:
        return str(followed.handle)
    if _RUNNING.get() is None and _carries_attempt(context):
        return None
    for frame in _stack(inspect.currentframe()):
        if _is_frame_of(frame, "enter"):
            return None
        if _is_frame_of(frame, _STEP):
            return str(frame.f_locals["handle"])
    if hasattr(context, "tasks") and not _tasks_of(context):  # Sessions lack them, and replays.
        return None
    # A step that has just started its thread may still run. Later it waits for that thread.
    threads = sys._current_frames().values()  # pyright: ignore[reportPrivateUsage]
    frames = [frame for top in threads for frame in _stack(top)]
    frames += (frame for task in _tasks_of(context) for frame in _awaiting(task))
    _PROBE.set(probe := object())
    for step in (frame.f_locals for frame in frames if _is_frame_of(frame, _STEP)):
        if "ctx" in step and step["ctx"].get(_PROBE) is probe:  # The context of its thread.
            return str(step["handle"])
    return ""


def is_detached(context: object) -> bool:
    """Whether the caller lacks the context variables of its attempt, as the thread of a pool does.
    Nothing then tells which step it works for.
    """
    return _carries_attempt(context) is False


def loop_of_steps(context: object) -> AbstractEventLoop | None:
    """The loop of the handler, also for a thread. None while no step runs."""
    return next((task.get_loop() for task in _tasks_of(context)), None)


def clock_patches(convert_ms: Callable[[int], int], clock: object) -> list[Patch]:
    """What passes the duration of each sleep and delayed call through `convert_ms`, and puts
    `clock` in the place of the module `time`. Empty if the SDK is not loaded.
    """
    machine = getattr(sys.modules.get("restate.vm"), "VMWrapper", None)
    patches: list[Patch] = [
        (machine, "sys_sleep", partial(_converting_sleep, convert_ms)),
        (machine, "sys_send", partial(_converting_send, convert_ms)),
        (sys.modules.get("restate.server_context"), "time", lambda _: clock),
    ]
    return [patch for patch in patches if hasattr(patch[0], patch[1])]


def database_wait() -> tuple[object, str] | None:
    """The owner and the name of the coroutine function in which a session waits for the thread of
    its database. None if the SDK is not loaded, or has no sessions.
    """
    if "restate" not in sys.modules:
        return None
    try:
        database = import_module("restate.sessions._database")
    except ImportError:
        return None
    return (database, "_settled") if hasattr(database, "_settled") else None


@cache
def _follow_steps(machines: Any, contexts: Any) -> None:
    create, add_step, run_step = machines.__init__, machines.sys_run, getattr(contexts, _STEP)

    @wraps(create)
    def create_counting(machine: object, *arguments: Any, **named: Any) -> None:
        create(machine, *arguments, **named)
        if not named.get("explicit_recovery"):  # Such an attempt skips the steps of earlier ones.
            setattr(machine, _NUMBERS, {})
            _ATTEMPT.set(getattr(machine, _NUMBERS))  # The handler runs in this task.

    @wraps(add_step)
    def add_counted(machine: object, *arguments: Any, **named: Any) -> Any:
        step = add_step(machine, *arguments, **named)
        if (numbers := getattr(machine, _NUMBERS, None)) is not None:
            numbers[getattr(step, "handle", step)] = len(numbers)
        return step

    @wraps(run_step)
    async def run_followed(context: Any, handle: int, *arguments: Any, **named: Any) -> Any:
        _RUNNING.set(step := _FollowedStep(context.vm, handle))  # Each step has a task of its own.
        try:
            return await run_step(context, handle, *arguments, **named)
        finally:
            step.machine = None

    machines.__init__, machines.sys_run = create_counting, add_counted
    setattr(contexts, _STEP, run_followed)


def _followed_step(context: object) -> _FollowedStep | None:
    step, machine = _RUNNING.get(), getattr(context, "vm", None)
    return step if step is not None and machine is not None and step.machine is machine else None


def _carries_attempt(context: object) -> bool | None:
    """None for an attempt that `follow_steps` has not seen begin, and for a session."""
    numbers = getattr(getattr(context, "vm", None), _NUMBERS, None)
    return None if numbers is None or not hasattr(context, "tasks") else _ATTEMPT.get() is numbers


def _tasks_of(context: object) -> list[Any]:
    return list(getattr(getattr(context, "tasks", None), "tasks", ()))


def _stack(frame: FrameType | None) -> Iterator[FrameType]:
    while frame is not None:
        yield frame
        frame = frame.f_back


def _awaiting(task: Any) -> Iterator[FrameType]:
    coroutine = task.get_coro() if hasattr(task, "get_coro") else None
    while (frame := getattr(coroutine, "cr_frame", None)) is not None:
        yield frame
        coroutine = getattr(coroutine, "cr_await", None)


def _is_frame_of(frame: FrameType, function: str) -> bool:
    return frame.f_code.co_name == function and frame.f_globals.get("__name__") == _CONTEXTS


def _loaded_release() -> str | None:
    from importlib import metadata

    try:
        return metadata.version("restate-sdk") if "restate" in sys.modules else None
    except metadata.PackageNotFoundError:  # A copy within the application has no version.
        return None


@cache
def _end_empty_output() -> None:
    """After a cancelled attempt, an SDK before 1.0 sends empty output without end, and so holds
    the event loop. Later ones take empty output for the end.
    """
    machine = import_module("restate.vm").VMWrapper
    take_output = machine.take_output

    def output_or_none(self: object) -> bytes | None:
        return take_output(self) or None

    machine.take_output = output_or_none


@cache
def _fail_at_stray_cancellations() -> None:
    """The SDK takes each `CancelledError` for the end of the attempt, and reports nothing. The
    attempt would keep its slot and its object until a timeout ends it.
    """
    contexts: Any = import_module(_CONTEXTS)
    run_step = getattr(contexts.ServerInvocationContext, _STEP)

    def run_guarded_step(
        context: object, handle: int, action: Function, *rest: Any, **named: Any
    ) -> Any:
        guard = _await_guarded if inspect.iscoroutinefunction(action) else _call_guarded
        return run_step(context, handle, partial(guard, action), *rest, **named)

    setattr(contexts.ServerInvocationContext, _STEP, run_guarded_step)
    contexts.invoke_handler = partial(_await_guarded, contexts.invoke_handler)


async def _await_guarded(function: Function, /, *arguments: Any, **named: Any) -> Any:
    try:
        return await function(*arguments, **named)
    except CancelledError as error:
        if (task := current_task()) is None or task.cancelling():
            raise
        raise StrayCancellation from error


def _call_guarded(function: Function) -> Any:
    try:
        return function()
    except (CancelledError, concurrent.futures.CancelledError) as error:
        raise StrayCancellation from error


def _services_of(application: object) -> dict[str, Any]:
    return getattr(endpoint_of(application), "services", {})


def _is_of_sdk(serde: object) -> bool:
    return type(serde).__module__ == "restate.serde"


def _converting_sleep(convert_ms: Callable[[int], int], inner: Function) -> Function:
    @wraps(inner)
    def sys_sleep(machine: Any, millis: int, *arguments: Any, **named: Any) -> Any:
        return inner(machine, convert_ms(millis), *arguments, **named)

    return sys_sleep


def _converting_send(convert_ms: Callable[[int], int], inner: Function) -> Function:
    @wraps(inner)
    def sys_send(*arguments: Any, **named: Any) -> Any:
        if named.get("delay"):
            named["delay"] = convert_ms(named["delay"])
        return inner(*arguments, **named)

    return sys_send
