"""One gRPC call with streams in both directions, over ASGI. It moves bytes, not messages."""

from __future__ import annotations

import asyncio
from typing import Final
from urllib.parse import quote

from restate_node.roles.http_ingress.requests import ClientDisconnected
from restate_node.runtime.asgi import Receive, Scope, Send
from restate_node.types.messages.grpc_status import StatusCode

SEND_TIMEOUT_S: Final = 60.0
_CONTENT_TYPES: Final = frozenset(
    ((b"content-type", b"application/grpc"), (b"content-type", b"application/grpc+proto"))
)
_HEADERS: Final = ((b"content-type", b"application/grpc"), (b"grpc-accept-encoding", b"identity"))


def is_grpc(scope: Scope) -> bool:
    """Whether a request is a gRPC call."""
    return scope.get("http_version") == "2" and not _CONTENT_TYPES.isdisjoint(scope["headers"])


class GrpcCall:
    """One streaming gRPC call.

    Reading and writing raise ClientDisconnected, also if the client does not read its responses.
    """

    def __init__(self, receive: Receive, send: Send) -> None:
        self._receive = receive
        self._send = send
        self.is_half_closed = False
        """Whether the client has sent its last byte."""

    async def begin(self) -> None:
        """Send the headers of the response."""
        await self._emit(type="http.response.start", status=200, headers=_HEADERS, trailers=True)

    async def read(self) -> bytes:
        """The next bytes of the client."""
        message = await self._receive()
        if message["type"] != "http.request":
            raise ClientDisconnected
        self.is_half_closed = not message.get("more_body", False)
        return message.get("body", b"")

    async def write(self, frames: bytes) -> None:
        await self._emit(type="http.response.body", body=frames, more_body=True)

    async def end(self, status: StatusCode, text: str = "") -> None:
        """Send the status."""
        trailers = [(b"grpc-status", b"%d" % status)]
        if text:
            trailers.append((b"grpc-message", quote(text, safe=" :,/").encode()))
        await self._emit(type="http.response.body")
        await self._emit(type="http.response.trailers", headers=trailers)

    async def _emit(self, **message: object) -> None:
        try:
            async with asyncio.timeout(SEND_TIMEOUT_S):
                await self._send(message)
        except TimeoutError:
            raise ClientDisconnected from None
