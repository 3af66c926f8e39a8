"""A request to the ingress: its method, path, query and headers, and its body up to a size limit.

It is created directly from the ASGI scope. Only reading the body waits.
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from functools import lru_cache
from typing import Final
from urllib.parse import parse_qsl

from restate_node.access.auth_middleware import AuthContext
from restate_node.roles.http_ingress.paths import CallPath
from restate_node.roles.http_ingress.responses import IngressError
from restate_node.runtime.asgi import TICKET, WHOLE_BODY, Receive, Scope
from restate_node.runtime.memory_budget import Reservation
from restate_node.types.cluster.access import CALLER_HEADER
from restate_node.types.execution.invocations import Header
from restate_node.types.execution.jobs import DELAY_MS_MAX, IDEMPOTENCY_KEY_BYTES_MAX
from restate_node.types.execution.scopes import parse_limit_key
from restate_node.types.texts.durations import parse_duration_ms

BODY_TIMEOUT_S: Final = 60.0
KNOWN_QUERIES_MAX: Final = 256
KNOWN_QUERY_BYTES_MAX: Final = 256
_IDEMPOTENCY_KEY: Final = b"idempotency-key"
_LIMIT_KEY: Final = b"x-restate-limit-key"
_RESERVED: Final = b"x-restate-"
"""The prefix of the headers that Restate sets for handlers. Clients cannot forge them."""
_INGRESS_PATH: Final = "x-restate-ingress-path"
"""The header that tells a handler the path of its call."""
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


class ClientDisconnected(Exception):
    """The client disconnected before the request was complete. It gets no response."""


class IngressRequest:
    """One request without its body."""

    __slots__ = (
        "_parameters",
        "_query",
        "_scope",
        "auth",
        "call",
        "headers",
        "method",
        "raw_path",
    )

    def __init__(self, scope: Scope, auth: AuthContext | None = None) -> None:
        self._scope = scope
        self.auth = auth
        """The result of authenticating the request. None while no port checks tokens."""
        self.method: str = scope["method"]
        self.raw_path: bytes = scope.get("raw_path") or scope["path"].encode()
        self._query: bytes = scope["query_string"]
        parse = _known_query if len(self._query) <= KNOWN_QUERY_BYTES_MAX else _parse_query
        self._parameters = parse(self._query)
        self.headers: Mapping[bytes, bytes] = dict(reversed(scope["headers"]))
        """The first value of each header, by its name in lower case."""
        self.call: CallPath | None = None
        """The call that the path names. Set once the handler is known to exist."""

    @property
    def client(self) -> tuple[str, int] | None:
        return self._scope.get("client")

    @property
    def ticket(self) -> bytes | None:
        return self._scope.get(TICKET)

    @property
    def content_type(self) -> str | None:
        value = self.headers.get(b"content-type")
        return None if value is None else value.decode("latin-1")

    def parameter(self, name: str) -> str | None:
        return self._parameters.get(name)

    def idempotency_key(self) -> str | None:
        """The idempotency key; it may be empty. Raises IngressError if it is too long or
        not UTF-8.
        """
        value = self.headers.get(_IDEMPOTENCY_KEY)
        if value is None:
            return None
        if len(value) > IDEMPOTENCY_KEY_BYTES_MAX:
            text = f"the idempotency key is longer than {IDEMPOTENCY_KEY_BYTES_MAX} bytes"
            raise IngressError(400, text)
        try:
            return value.decode()
        except UnicodeDecodeError:
            raise IngressError(400, "bad idempotency header: it is not UTF-8") from None

    def delay_ms(self) -> int | None:
        """The delay in a query like `?delay=10s`. Raises IngressError if it is not a duration, or
        too long.
        """
        given = self._parameters.get("delay")
        if given is None:
            return None
        try:
            # The client of the Python SDK sends milliseconds without a unit.
            delay_ms = parse_duration_ms(f"{given}ms" if given.isdecimal() else given)
        except ValueError as error:
            raise IngressError(400, f"bad delay query parameter: {error}") from None
        if delay_ms > DELAY_MS_MAX:
            raise IngressError(
                400, f"bad delay query parameter: {given!r} is longer than 5000 years"
            )
        return delay_ms

    def limit_key(self, scope: str | None) -> str | None:
        """The limit key in the header, or else in `?limit-key=`. Raises BadScope."""
        value = self.headers.get(_LIMIT_KEY)
        given = self._parameters.get("limit-key") if value is None else _text(value)
        return parse_limit_key(given, scope)

    def passed_on(self) -> tuple[Header, ...]:
        """The headers that the handler receives."""
        path = b"/" + self.raw_path.strip(b"/")
        if self._query:
            path += b"?" + self._query
        passed = [Header(_INGRESS_PATH, path.decode("latin-1"))]
        auth = self.auth
        if auth is not None and (caller := auth.name) is not None:
            passed.append(Header(CALLER_HEADER, caller))
        for name, value in self._scope["headers"] if auth is None else auth.headers:
            if name not in _NOT_PASSED_ON and not name.startswith((_RESERVED, b":")):
                passed.append(Header(name.decode("latin-1"), _text(value)))
        return tuple(passed)

    def whole_body(self, bytes_max: int) -> bytes | None:
        """The body, if it is small and has already arrived. Raises IngressError if it is
        too large.
        """
        body: bytes | None = self._scope.get(WHOLE_BODY)
        if body is not None and len(body) > bytes_max:
            raise _too_large(bytes_max)
        return body

    def body(self, receive: Receive, bytes_max: int, memory: Reservation) -> RequestBody:
        """Create the reader of the body. Raises IngressError if the announced size is too large."""
        announced = self.headers.get(b"content-length")
        if announced is not None and announced.isdigit() and int(announced) > bytes_max:
            raise _too_large(bytes_max)
        return RequestBody(receive, bytes_max, memory)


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

    def __init__(self, receive: Receive, bytes_max: int, memory: Reservation) -> None:
        self._receive = receive
        self._bytes_max = bytes_max
        self._memory = memory
        self._parts: list[bytes] = []
        self._length = 0
        self._waited_s = 0.0
        """The time spent waiting for the client, over all reads."""
        self.is_complete = False
        """Whether the whole body has been read."""

    async def read(self, piece_bytes: int | None = None) -> bytes:
        """Read at least `piece_bytes` of the body, or the rest if that is less or no size is given.

        Raises IngressError if the body is too large or too slow, and ClientDisconnected.
        """
        began_s = asyncio.get_running_loop().time()
        try:
            async with asyncio.timeout(BODY_TIMEOUT_S - self._waited_s):
                await self._gather(piece_bytes)
        except TimeoutError:
            if self._memory.is_waiting:
                text = "other large requests use the memory of this node: try again later"
                raise IngressError(503, text, ((b"retry-after", b"5"),)) from None
            text = f"the request body did not arrive within {BODY_TIMEOUT_S:.0f} s"
            raise IngressError(408, text) from None
        self._waited_s += asyncio.get_running_loop().time() - began_s
        parts, self._parts = self._parts, []
        return parts[0] if len(parts) == 1 else b"".join(parts)

    async def _gather(self, piece_bytes: int | None) -> None:
        size = 0
        while not self.is_complete and (piece_bytes is None or size < piece_bytes):
            message = await self._receive()
            if message["type"] != "http.request":
                raise ClientDisconnected
            part: bytes = message.get("body", b"")
            size += len(part)
            self._length += len(part)
            if self._length > self._bytes_max:
                raise _too_large(self._bytes_max)
            await self._memory.hold(size)
            self._parts.append(part)
            self.is_complete = not message.get("more_body", False)


def allow(request: IngressRequest, *methods: str) -> None:
    """Raise IngressError unless the request has one of these methods."""
    if request.method not in methods:
        raise IngressError(405, "method not allowed", ((b"allow", ", ".join(methods).encode()),))


def _parse_query(query: bytes) -> Mapping[str, str]:
    """The first value of each parameter, by its name in lower case."""
    given = parse_qsl(query.decode("latin-1"), keep_blank_values=True)
    return {name.lower(): value for name, value in reversed(given)}


_known_query = lru_cache(KNOWN_QUERIES_MAX)(_parse_query)
"""A cache of parsed query strings, since clients send few different ones."""


def _text(value: bytes) -> str:
    """Decode a header value. Most clients send UTF-8, older ones Latin-1."""
    try:
        return value.decode()
    except UnicodeDecodeError:
        return value.decode("latin-1")


def _too_large(bytes_max: int) -> IngressError:
    return IngressError(
        413,
        f"the request body is larger than {bytes_max} bytes; "
        "send less, or raise ingress.request-size-limit",
    )
