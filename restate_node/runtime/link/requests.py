"""Whole requests on a link: as a caller makes them, and as an ASGI application answers them.

The application's process answers attempts with the SDK's application. The node answers calls with
its ingress.
"""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress
from dataclasses import dataclass

from restate_node.runtime.asgi import AsgiApplication, Message, ResponseAborted, Scope
from restate_node.runtime.asgi_calls import response_headers
from restate_node.runtime.link.connection import LinkConnection
from restate_node.runtime.link.stream import LinkStream, StreamBroken


@dataclass(frozen=True, slots=True)
class LinkResponse:
    """A response that was read to its end."""

    status: int
    body: bytes

    @property
    def text(self) -> str:
        return self.body.decode(errors="replace")


async def ask(
    link: LinkConnection,
    method: str,
    path: str,
    headers: Iterable[tuple[str, str]] = (),
    body: bytes = b"",
) -> LinkResponse:
    """Make a request. Raises StreamBroken. Cancellation aborts the request."""
    return await finish_request(link.open(method, path, headers), body)


async def finish_request(stream: LinkStream, body: bytes) -> LinkResponse:
    """Send the body of an open request, and read the whole response."""
    try:
        stream.send(body, is_last=True)
        status, _ = await stream.started()
        return LinkResponse(status, await stream.receive_all())
    finally:
        stream.abort()


def respond(stream: LinkStream, status: int, body: str | bytes = b"") -> None:
    """Send a whole response."""
    stream.start(status, ())
    stream.send(body.encode(errors="replace") if isinstance(body, str) else body, is_last=True)


async def answer_with(
    application: AsgiApplication,
    scope: Scope,
    stream: LinkStream,
    headers: Iterable[tuple[str, str]] = (),
) -> None:
    """Serve the request on `stream` with an ASGI application, adding `headers` to its response.

    Unexpected exceptions propagate. The caller MUST abort the stream afterwards.
    """
    request = _ServedRequest(stream, headers)
    with suppress(ResponseAborted):
        await application(scope, request.receive, request.send)
    if stream.is_finished:
        await stream.drained()


class _ServedRequest:
    """Adapts a link stream to ASGI's `receive` and `send`."""

    __slots__ = ("_headers", "_is_read", "_stream")

    def __init__(self, stream: LinkStream, headers: Iterable[tuple[str, str]]) -> None:
        self._headers = headers
        self._stream = stream
        self._is_read = False

    async def receive(self) -> Message:
        if self._is_read:
            await self._stream.ended()
            return {"type": "http.disconnect"}
        try:
            data = await self._stream.receive()
        except StreamBroken:
            return {"type": "http.disconnect"}
        # The SDK looks for the end of the input in a message of its own.
        self._is_read = not data
        return {"type": "http.request", "body": data, "more_body": bool(data)}

    async def send(self, message: Message) -> None:
        stream = self._stream
        if message["type"] == "http.response.body":
            stream.send(b"" + message.get("body", b""), is_last=not message.get("more_body"))
            if stream.unsent_bytes:
                await stream.drained()
        elif message["type"] == "http.response.start":
            stream.start(message["status"], [*response_headers(message), *self._headers])
