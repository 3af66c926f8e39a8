"""Passes requests of `restatectl` to the admin API of this node.

So a command needs a route, and no gRPC method of its own. The route checks the role of the caller,
and writes the audit event.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Callable
from typing import Any, Final
from urllib.parse import unquote

from restate_node.runtime.asgi import AsgiApplication, Message, ResponseAborted, Scope
from restate_node.runtime.task_center import TaskCenter, TaskKind
from restate_node.types.messages.grpc_status import GrpcError, StatusCode
from restate_node.wire.pb.operator_pb2 import AdminApiRequest, AdminApiResponse

PIECE_BYTES: Final = 256 * 1024
_HEADERS: Final = ((b"content-type", b"application/json"), (b"accept", b"application/json"))


class AdminProxy:
    """Passes a gRPC request to the admin API.

    `caller` returns the entries of the ASGI scope that identify the current sender.
    """

    def __init__(
        self, application: AsgiApplication, caller: Callable[[], dict[str, Any]], tasks: TaskCenter
    ) -> None:
        self._application = application
        self._caller = caller
        self._tasks = tasks

    async def call_admin_api(self, request: AdminApiRequest) -> AsyncGenerator[AdminApiResponse]:
        exchange = _ProxiedRequest(request.json)
        path, _, query = request.path.partition("?")
        key = request.idempotency_key.encode()
        scope = {
            "type": "http",
            "method": request.method,
            "path": unquote(path),
            "raw_path": path.encode(),
            "query_string": query.encode(),
            "headers": [*_HEADERS, *([(b"idempotency-key", key)] if key else ())],
            **self._caller(),
        }
        serving = self._tasks.spawn(
            TaskKind.REQUEST,
            "relay to the admin API",
            exchange.serve(self._application, scope),
            lambda _: exchange.pieces.put_nowait(None),
        )
        try:
            while (piece := await exchange.pieces.get()) is not None:
                yield piece
                exchange.pieces.task_done()
        finally:
            serving.cancel()
        if exchange.error is not None:
            raise exchange.error


class _ProxiedRequest:
    """One request, and the pieces of its answer. The route waits until the client has each."""

    def __init__(self, body: bytes) -> None:
        self._body: bytes | None = body
        self._status = 0
        self.pieces = asyncio.Queue[AdminApiResponse | None]()
        self.error: GrpcError | None = GrpcError(StatusCode.UNAVAILABLE, "the request was cut off")
        """None once the answer is complete."""

    async def serve(self, application: AsgiApplication, scope: Scope) -> None:
        try:
            await application(scope, self._receive, self._send)
        except ResponseAborted as error:  # after the first rows of a query
            self.error = GrpcError(StatusCode.ABORTED, str(error))

    async def _receive(self) -> Message:
        if self._body is None:
            await asyncio.Event().wait()  # A client that leaves cancels the call.
        body, self._body = self._body, None
        return {"type": "http.request", "body": body}

    async def _send(self, message: Message) -> None:
        if message["type"] == "http.response.start":
            self._status = message["status"]
            return
        body = message.get("body", b"")
        for first in range(0, max(1, len(body)), PIECE_BYTES):
            piece = bytes(body[first : first + PIECE_BYTES])
            self.pieces.put_nowait(AdminApiResponse(status=self._status, piece=piece))
        if message.get("more_body"):
            await self.pieces.join()
        else:
            self.error = None
