"""Passes requests of `restatectl` to the admin API of this node.

So a command needs a route, and no gRPC method of its own. The route checks the role of the caller,
and writes the audit event.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Callable
from typing import Any, Final
from urllib.parse import unquote

from restate_node.runtime.asgi import AsgiApplication, Message, ResponseAborted
from restate_node.types.messages.grpc_status import GrpcError, StatusCode, as_status
from restate_node.wire.pb.operator_pb2 import AdminApiRequest, AdminApiResponse

ANSWER_BYTES_MAX: Final = 64 * 1024 * 1024
PIECE_BYTES: Final = 256 * 1024
_HEADERS: Final = ((b"content-type", b"application/json"), (b"accept", b"application/json"))


class AdminProxy:
    """Passes a gRPC request to the admin API.

    `caller` returns the entries of the ASGI scope that identify the current sender.
    """

    def __init__(self, application: AsgiApplication, caller: Callable[[], dict[str, Any]]) -> None:
        self._application = application
        self._caller = caller

    async def call_admin_api(self, request: AdminApiRequest) -> AsyncGenerator[AdminApiResponse]:
        exchange = _ProxiedRequest(request.json)
        path, _, query = request.path.partition("?")
        scope = {
            "type": "http",
            "method": request.method,
            "path": unquote(path),
            "raw_path": path.encode(),
            "query_string": query.encode(),
            "headers": list(_HEADERS),
            **self._caller(),
        }
        with as_status(StatusCode.ABORTED, ResponseAborted):  # after the first rows of a query
            await self._application(scope, exchange.receive, exchange.send)
        for first in range(0, max(1, len(exchange.answer)), PIECE_BYTES):
            piece = bytes(exchange.answer[first : first + PIECE_BYTES])
            yield AdminApiResponse(status=exchange.status, piece=piece)


class _ProxiedRequest:
    """One request and its answer, in memory."""

    def __init__(self, body: bytes) -> None:
        self._body: bytes | None = body
        self.status = 0
        self.answer = bytearray()

    async def receive(self) -> Message:
        if self._body is None:
            await asyncio.Event().wait()  # A client that leaves cancels the call.
        body, self._body = self._body, None
        return {"type": "http.request", "body": body}

    async def send(self, message: Message) -> None:
        self.status = message.get("status", self.status)
        self.answer += message.get("body", b"")
        if len(self.answer) > ANSWER_BYTES_MAX:
            text = f"the answer is larger than {ANSWER_BYTES_MAX} bytes: ask for less"
            raise GrpcError(StatusCode.OUT_OF_RANGE, text)
