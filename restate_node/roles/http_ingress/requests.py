"""A request to the ingress: its method, path, query and headers, and its body up to a size limit.

It is created directly from the ASGI scope. Only reading the body waits.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Coroutine, MutableMapping
from typing import Any, Final, TypeAlias
from urllib.parse import parse_qsl

from restate_node.roles.http_ingress.answers import Refused
from restate_node.roles.http_ingress.paths import CallPath
from restate_node.runtime.memory_budget import Share
from restate_node.types.durations import parse_duration_ms
from restate_node.types.invocations import Header
from restate_node.types.scopes import parse_limit_key

Receive: TypeAlias = Callable[[], Awaitable[MutableMapping[str, Any]]]

IDEMPOTENCY_KEY_BYTES_MAX: Final = 16 * 1024
DELAY_MS_MAX: Final = 5_000 * 366 * 24 * 60 * 60 * 1000
BODY_TIMEOUT_S: Final = 60.0
LISTEN_AFTER_S: Final = 0.5
"""For longer calls, the ingress notices when the client disconnects, and stops waiting."""
_IDEMPOTENCY_KEY: Final = b"idempotency-key"
_LIMIT_KEY: Final = b"x-restate-limit-key"
_RESERVED: Final = b"x-restate-"
"""Restate sets headers with this prefix for handlers. Clients cannot forge them."""
_INGRESS_PATH: Final = "x-restate-ingress-path"
"""Tells a handler the path of its call."""
_NOT_PASSED_ON: Final = frozenset(
    (
        b"connection",
        b"host",
        b"keep-alive",
        b"proxy-authorization",
        b"proxy-connection",
        b"te",
        b"trailer",
        b"transfer-encoding",
        b"upgrade",
        _IDEMPOTENCY_KEY,
    )
)
"""Headers that concern only the connection or the ingress, not the handler."""


class ClientLeft(Exception):
    """The client disconnected before the request was complete. It gets no response."""


class IngressRequest:
    """One request without its body."""

    __slots__ = ("_headers", "_query", "call", "client", "method", "raw_path")

    def __init__(self, scope: MutableMapping[str, Any]) -> None:
        self.method: str = scope["method"]
        self.raw_path: bytes = scope.get("raw_path") or scope["path"].encode()
        self._query: bytes = scope["query_string"]
        self._headers: list[tuple[bytes, bytes]] = list(scope["headers"])
        self.client: tuple[str, int] | None = scope.get("client")
        self.call: CallPath | None = None
        """Set once the handler is known to exist."""

    def header(self, name: bytes) -> bytes | None:
        """The first value of a header. `name` must be in lower case."""
        for known, value in self._headers:
            if known == name:
                return value
        return None

    @property
    def content_type(self) -> str | None:
        value = self.header(b"content-type")
        return None if value is None else value.decode("latin-1")

    def idempotency_key(self) -> str | None:
        """The idempotency key; it may be empty. Raises Refused if it is too long or not UTF-8."""
        value = self.header(_IDEMPOTENCY_KEY)
        if value is None:
            return None
        if len(value) > IDEMPOTENCY_KEY_BYTES_MAX:
            text = f"the idempotency key is longer than {IDEMPOTENCY_KEY_BYTES_MAX} bytes"
            raise Refused(400, text)
        try:
            return value.decode()
        except UnicodeDecodeError:
            raise Refused(400, "bad idempotency header: it is not UTF-8") from None

    def delay_ms(self) -> int | None:
        """The delay in a query like `?delay=10s`. Raises Refused if it is not a duration, or too
        long.
        """
        given = self._parameter("delay")
        if given is None:
            return None
        try:
            delay_ms = parse_duration_ms(given)
        except ValueError as error:
            raise Refused(400, f"bad delay query parameter: {error}") from None
        if delay_ms > DELAY_MS_MAX:
            raise Refused(400, f"bad delay query parameter: {given!r} is longer than 5000 years")
        return delay_ms

    def limit_key(self, scope: str | None) -> str | None:
        """The limit key in the header, or else in `?limit-key=`. Raises BadScope."""
        value = self.header(_LIMIT_KEY)
        given = self._parameter("limit-key") if value is None else _text(value)
        return parse_limit_key(given, scope)

    def passed_on(self) -> tuple[Header, ...]:
        """The headers that the handler receives."""
        return (
            Header(_INGRESS_PATH, self._path_and_query()),
            *(
                Header(name.decode("latin-1"), _text(value))
                for name, value in self._headers
                if name not in _NOT_PASSED_ON and not name.startswith((_RESERVED, b":"))
            ),
        )

    def _path_and_query(self) -> str:
        path = b"/" + self.raw_path.strip(b"/")
        return (path + b"?" + self._query if self._query else path).decode("latin-1")

    def body(self, receive: Receive, bytes_max: int, memory: Share) -> RequestBody:
        """The body, which is not read yet. Raises Refused if it will be too large."""
        announced = self.header(b"content-length")
        if announced is not None and announced.isdigit() and int(announced) > bytes_max:
            raise _too_large(bytes_max)
        return RequestBody(receive, bytes_max, memory)

    def _parameter(self, name: str) -> str | None:
        if not self._query:
            return None
        given = parse_qsl(self._query.decode("latin-1"), keep_blank_values=True)
        return next((value for known, value in given if known.lower() == name), None)


class RequestBody:
    """The body of a request, read at once or in pieces."""

    __slots__ = (
        "_bytes_max",
        "_length",
        "_memory",
        "_parts",
        "_receive",
        "_waited_s",
        "is_complete",
    )

    def __init__(self, receive: Receive, bytes_max: int, memory: Share) -> None:
        self._receive = receive
        self._bytes_max = bytes_max
        self._memory = memory
        self._parts: list[bytes] = []
        self._length = 0
        self._waited_s = 0.0
        """The time spent waiting for the client, over all reads."""
        self.is_complete = False
        """Everything was read."""

    async def read(self, piece_bytes: int | None = None) -> bytes:
        """The next piece, of at least this size unless it is the last; the rest without a size.
        Raises Refused if the body is too large or too slow, and ClientLeft.
        """
        began_s = asyncio.get_running_loop().time()
        try:
            async with asyncio.timeout(BODY_TIMEOUT_S - self._waited_s):
                await self._gather(piece_bytes)
        except TimeoutError:
            if self._memory.is_waiting:
                text = "other large requests use the memory of this node: retry later"
                raise Refused(503, text, ((b"retry-after", b"5"),)) from None
            text = f"the request body did not arrive within {BODY_TIMEOUT_S:.0f} s"
            raise Refused(408, text) from None
        self._waited_s += asyncio.get_running_loop().time() - began_s
        parts, self._parts = self._parts, []
        return parts[0] if len(parts) == 1 else b"".join(parts)

    async def _gather(self, piece_bytes: int | None) -> None:
        size = 0
        while not self.is_complete and (piece_bytes is None or size < piece_bytes):
            message = await self._receive()
            if message["type"] != "http.request":
                raise ClientLeft
            part: bytes = message.get("body", b"")
            size += len(part)
            self._length += len(part)
            if self._length > self._bytes_max:
                raise _too_large(self._bytes_max)
            await self._memory.hold(size)
            self._parts.append(part)
            self.is_complete = not message.get("more_body", False)


def _text(value: bytes) -> str:
    """Decode a header value. Most clients send UTF-8, older ones Latin-1."""
    try:
        return value.decode()
    except UnicodeDecodeError:
        return value.decode("latin-1")


def _too_large(bytes_max: int) -> Refused:
    return Refused(
        413,
        f"the request body is larger than {bytes_max} bytes; "
        "send less, or raise ingress.request-size-limit",
    )


async def while_connected(request: Coroutine[Any, Any, Any], receive: Receive) -> Any:
    """Return the result of the request. Raises ClientLeft if the client disconnects meanwhile,
    which is noticed after a short delay.
    """
    departure = _Departure(receive)
    try:
        return await request
    except asyncio.CancelledError:
        if departure.has_left:
            departure.waiting.uncancel()
            raise ClientLeft from None
        raise
    finally:
        departure.forget()


class _Departure:
    """Cancels the current task when the client disconnects.

    It starts to listen after a delay. Most calls have ended by then, and need only a timer instead
    of a task.
    """

    def __init__(self, receive: Receive) -> None:
        task = asyncio.current_task()
        assert task is not None, "requests run in tasks"
        self.waiting: asyncio.Task[Any] = task
        self.has_left = False
        self._receive = receive
        self._listening: asyncio.Future[None] | None = None
        self._timer = asyncio.get_running_loop().call_later(LISTEN_AFTER_S, self._listen)

    def forget(self) -> None:
        """Stop listening."""
        self._timer.cancel()
        if self._listening is not None:
            self._listening.remove_done_callback(self._gone)
            self._listening.cancel()

    def _listen(self) -> None:
        self._listening = asyncio.ensure_future(_until_gone(self._receive))
        self._listening.add_done_callback(self._gone)

    def _gone(self, _: asyncio.Future[None]) -> None:
        self.has_left = True
        self.waiting.cancel()


async def _until_gone(receive: Receive) -> None:
    while (await receive())["type"] != "http.disconnect":
        pass
