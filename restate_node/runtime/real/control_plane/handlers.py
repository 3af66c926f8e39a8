"""What a node offers on its control plane: handlers of gRPC methods and a few plain HTTP pages.

`node/serving/grpc_table.py` builds the table, `ControlPlane` serves it. This module knows
messages but no server, so that a table can be built without one.

A handler gets the decoded request and returns a response, or raises `GrpcError`. It runs on the
loop and is cancelled when the client hangs up or the time is over: a change that must not stop
halfway belongs to a task of its own.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable
from dataclasses import dataclass
from typing import Any, Generic, TypeAlias

from restate_node.types.messages.grpc_methods import Request, Response, StreamMethod, UnaryMethod

TIMEOUT_MS_DEFAULT = 30_000


@dataclass(frozen=True, slots=True)
class UnaryHandler(Generic[Request, Response]):
    """One request, one response."""

    method: UnaryMethod[Request, Response]
    handle: Callable[[Request], Awaitable[Response]]
    timeout_ms: int = TIMEOUT_MS_DEFAULT
    """The timeout of a call. The caller may ask for less, never for more."""


@dataclass(frozen=True, slots=True)
class StreamHandler(Generic[Request, Response]):
    """One request, any number of responses. `timeout_ms` covers the whole stream."""

    method: StreamMethod[Request, Response]
    handle: Callable[[Request], AsyncIterator[Response]]
    timeout_ms: int = TIMEOUT_MS_DEFAULT


AnyHandler: TypeAlias = UnaryHandler[Any, Any] | StreamHandler[Any, Any]


@dataclass(frozen=True, slots=True)
class HttpReply:
    """An answer to a plain HTTP GET."""

    status: int
    content_type: str
    body: bytes


PageHandler: TypeAlias = Callable[[], Awaitable[HttpReply]]
