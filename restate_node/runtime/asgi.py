"""The types of ASGI: how servers call applications."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable, MutableMapping
from typing import Any, Final, TypeAlias

Message: TypeAlias = MutableMapping[str, Any]
Scope: TypeAlias = MutableMapping[str, Any]
Receive: TypeAlias = Callable[[], Awaitable[Message]]
Send: TypeAlias = Callable[[Message], Awaitable[None]]
AsgiApplication: TypeAlias = Callable[[Scope, Receive, Send], Awaitable[None]]

Headers: TypeAlias = Iterable[tuple[bytes, bytes]]
ErrorAnswer: TypeAlias = Callable[[int, str], tuple[Headers, bytes]]
"""Returns headers and body for an error of the port, in the format of its clients."""


class ResponseAborted(Exception):
    """An application cannot complete the response that it has begun, for an expected reason. The
    server ends the response so that the client sees that it is incomplete.
    """


WHOLE_BODY: Final = "restate.whole_body"
"""Our server adds this key to a scope: the body of the request, if it is small and has arrived
completely. An application that takes it from there needs no timeout. `receive` returns the same
bytes, and applications must also work without the key.
"""
TICKET: Final = "restate.ticket"
"""The link of an embedded node adds this key to a scope: the bytes that identify a call, also when
it is repeated. Clients of a port cannot set it.
"""
