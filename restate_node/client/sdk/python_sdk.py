"""Reads the insides of Restate's SDK for Python: for the embedded node, for `restate-node dev`, and
for the clusters of tests. `patches` changes how it runs handlers.

Each function works with all releases from `OLDEST` on. Slow tests run the oldest and the newest
one. An application of another SDK has no handlers and no serdes here.

Applications import this module, so it MUST need only the standard library.
"""

from __future__ import annotations

import sys
from asyncio import AbstractEventLoop
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager, nullcontext
from dataclasses import dataclass
from functools import partial, wraps
from importlib import import_module
from typing import Any, Final, TypeAlias
from urllib.parse import quote
from uuid import UUID

from restate_node.client.sdk import patches, step_context
from restate_node.client.sdk.endpoint import endpoint_of, is_codec_defined
from restate_node.version import release_numbers

OLDEST: Final = "1.0.1"
"""The first release of SDK 1."""
LOGGERS: Final = (
    "restate.server",
    "restate.server_context",
    "restate.sessions._driver",
    step_context.logger.name,
)
"""The SDK's loggers that write a traceback for each failed attempt, and for each replay that a
check ends."""
_IN_URLS: Final = "%/?:@!$&'()*+,;="
HIDDEN_CODEC: Final = (
    "the call was not sent, because middleware hides whether the application has a journal codec: "
    "keep what restate.app returns in an attribute of the middleware"
)

Function: TypeAlias = Callable[..., Any]
Patch: TypeAlias = tuple[object, str, Callable[[Any], Any]]
"""An owner, the name of its attribute, and what makes the replacement from the attribute."""


class UnsupportedSdkError(Exception):
    """The SDK is missing, incomplete or too old. The message is one line with the remedy."""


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


@dataclass(frozen=True, slots=True)
class _EscapingClient:
    """A client that escapes the keys in a path. Older SDKs leave that to their HTTP library."""

    http: Any

    def post(self, path: str, **request: object) -> Any:
        return self.http.post(quote(path, _IN_URLS), **request)


def prepare() -> str | None:
    """Patch the loaded SDK, before an application gets requests.

    If the SDK is older than `OLDEST`, it returns an error line with the remedy instead.
    """
    if "restate" not in sys.modules:
        return None
    release = _loaded_release()
    if release is None or release_numbers(release) >= release_numbers(OLDEST):
        patches.install()
        return None
    return f"restate-sdk {release} is too old: pip install 'restate-sdk[client]>={OLDEST}'"


async def new_client(
    http: object,
    application: object,
    calling: Callable[[], AbstractAsyncContextManager[None]],
    refusal: Callable[[str], Exception] = UnsupportedSdkError,
) -> Any:
    """Create the SDK's `RestateClient`, with the application's codec for values.

    The client sends requests with `http.post(path, headers=…, content=…)`. Calls, but not sends,
    run within `calling`. A call raises `refusal` if middleware may hide a codec. This function also
    calls `prepare`. Raises UnsupportedSdkError.
    """
    try:
        import_module("restate")
        if (reason := prepare()) is not None:
            raise UnsupportedSdkError(reason)
        client = import_module("restate.client").Client
    except ImportError as error:
        raise UnsupportedSdkError(
            "the client of the SDK is not installed: pip install 'restate-sdk[client]'"
        ) from error
    endpoint = endpoint_of(application)
    codec = getattr(endpoint, "journal_value_codec", None)
    if codec is None:
        made = client(
            _EscapingClient(http)
        )  # Before 1.0.5 there are no codecs, and no argument for one.
    else:
        codec = codec if hasattr(codec, "encode") else await codec()
        made = client(_EscapingClient(http), journal_codec=codec)
    plain_post = made.post

    async def post(*arguments: object, **named: Any) -> Any:
        if endpoint is None and application is not None and is_codec_defined():
            raise refusal(HIDDEN_CODEC)
        for name in ("key", "limit_key", "scope"):  # The SDK takes a primary key only as text.
            if (key := named.get(name)) is not None and isinstance(key, int | UUID):
                named[name] = str(key)
        if named.get("delay"):
            named["delay"] = max(0, named["delay"])
        async with nullcontext() if named.get("send", True) else calling():
            return await plain_post(*arguments, **named)

    made.post = post
    return made


def lacks_services(application: object) -> bool:
    """Whether the application is one of this SDK, and has no services."""
    return getattr(endpoint_of(application), "services", None) == {}


async def set_up_services(application: object, node: object) -> None:
    """Run the set-up hook of each service that has one, as that of a `Tasks` does."""
    for service in _services_of(application).values():
        if (set_up := getattr(service, "__restate_node_set_up__", None)) is not None:
            await set_up(node)


def encodes_values(ctx: object) -> bool:
    """Whether the application of this handler has a codec."""
    return getattr(ctx, "journal_codec", None) is not None


def has_codec(application: object) -> bool:
    return getattr(endpoint_of(application), "journal_value_codec", None) is not None


def handler_functions(application: object) -> list[Function]:
    """The user's function of each handler."""
    services = _services_of(application).values()
    return [handler.fn for service in services for handler in service.handlers.values()]


def describe_handler(function: object) -> tuple[str, str, Function] | None:
    """A handler's service name, own name and argument serializer. None if it is no handler."""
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


def is_terminal(error: object) -> bool:
    """Whether the error is the SDK's `TerminalError`."""
    return isinstance(error, getattr(sys.modules.get("restate"), "TerminalError", ()))


def names_retry_time(error: object) -> bool:
    """Whether the error is the SDK's `RetryableError` with `retry_after`."""
    kind = getattr(sys.modules.get("restate.exceptions"), "RetryableError", ())
    return isinstance(error, kind) and getattr(error, "retry_after", None) is not None


def terminal_failure(error: Any) -> tuple[int, str] | None:
    """The status and message of a `TerminalError`, if it carries nothing else."""
    has_more = getattr(error, "metadata", None)
    return (error.status_code, str(error.message)) if is_terminal(error) and not has_more else None


def terminal_error(message: str, status: int) -> Exception:
    """An error after which the SDK does not retry."""
    return import_module("restate").TerminalError(message, status)


def step_number(context: object) -> int | None:
    """How many steps the handler has begun before the one that the caller runs in. None outside of
    steps, and for a handler whose steps have no positions.
    """
    step = _running_step(context)
    return None if step is None else step.position


def running_step(context: object) -> str | None:
    """An id of the step in which the caller runs, the same in all attempts.

    It is None outside of steps, and empty if the step is unknown, as in a session.
    """
    if (step := _running_step(context)) is not None:
        return str(step.handle)
    is_known = step_context.STEP.get() is None and step_context.attempt_of(context) is not None
    return None if is_known and not is_detached(context) else ""


def has_begun_steps(context: object) -> bool:
    """Whether the attempt has begun or replayed any step."""
    attempt = step_context.attempt_of(context)
    return attempt is not None and bool(attempt.steps)


def step_count(context: object) -> int | None:
    """How many steps the attempt has begun or replayed. None if they have no positions."""
    attempt = step_context.attempt_of(context)
    return len(attempt.steps) if attempt is not None and attempt.has_positions else None


def is_session(context: Any) -> bool:
    return not callable(context.request)


def request_of(context: Any) -> Any:
    return context.request if is_session(context) else context.request()


async def send_message(context: Any, kind: int, payload: bytes = b"") -> None:
    """Inject a protocol message into the SDK's output to the node."""
    frame = kind.to_bytes(2) + bytes(2) + len(payload).to_bytes(4) + payload
    if is_session(context):
        context._call_host.driver._output.put_nowait(frame)
        return
    async with getattr(context, "_output_lock", nullcontext()):
        await context.send({"type": "http.response.body", "body": frame, "more_body": True})


def is_detached(context: object) -> bool:
    """Whether the caller lacks its attempt's context variables, as a pool's thread does.

    The step for which such a caller works cannot be determined.
    """
    return step_context.attempt_of(context) not in (None, step_context.ATTEMPT.get())


def loop_of_steps(context: object) -> AbstractEventLoop | None:
    """The event loop on which the handler runs. Any thread may call this."""
    if (attempt := step_context.attempt_of(context)) is not None:
        return attempt.loop
    tasks = list(getattr(getattr(context, "tasks", None), "tasks", ()))
    return tasks[0].get_loop() if tasks else None


def clock_patches(convert_ms: Callable[[int], int], clock: object) -> list[Patch]:
    """The patches that pass each sleep and call delay through `convert_ms`, and replace `time`.

    Empty if the SDK is not loaded.
    """
    machine = getattr(sys.modules.get("restate.vm"), "VMWrapper", None)
    wanted: list[Patch] = [
        (machine, "sys_sleep", partial(_converting_sleep, convert_ms)),
        (machine, "sys_send", partial(_converting_send, convert_ms)),
        (sys.modules.get("restate.server_context"), "time", lambda _: clock),
    ]
    return [patch for patch in wanted if hasattr(patch[0], patch[1])]


def database_wait() -> tuple[object, str] | None:
    """Find the SDK's coroutine function in which a session awaits its database thread.

    Returns its module and its name. None if the SDK is not loaded, or has no sessions.
    """
    if "restate" not in sys.modules:
        return None
    try:
        database = import_module("restate.sessions._database")
    except ImportError:
        return None
    return (database, "_settled") if hasattr(database, "_settled") else None


def _running_step(context: object) -> step_context.RunningStep | None:
    step = step_context.STEP.get()
    return step if step is not None and step.context is context and not step.is_over else None


def _loaded_release() -> str | None:
    from importlib import metadata

    try:
        return metadata.version("restate-sdk") if "restate" in sys.modules else None
    except metadata.PackageNotFoundError:  # A copy within the application has no version.
        return None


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
