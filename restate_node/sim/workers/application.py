"""Services of the fake SDK as an ASGI application, which is what a worker serves."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Final

from restate_node.runtime.asgi import AsgiApplication, Message, Receive, Scope, Send
from restate_node.runtime.services import Headers, RequestHead
from restate_node.runtime.simulated.services import CallerDisconnected, Service, ServiceCall

MANIFEST_TYPE: Final = "application/vnd.restate.endpointmanifest.v4+json"


class _AsgiCall(ServiceCall):
    """One ASGI request as a call of the fake SDK.

    The SDK writes without waiting, so its messages pass through a queue, which None ends.
    """

    def __init__(self, scope: Scope, receive: Receive) -> None:
        headers = tuple((name.decode(), value.decode()) for name, value in scope["headers"])
        self.head = RequestHead(scope["method"], scope["path"], headers)
        self._receive = receive
        self.outgoing = asyncio.Queue[Message | None]()

    async def receive(self) -> bytes:
        message = await self._receive()
        if message["type"] == "http.disconnect":
            raise CallerDisconnected("the node has ended the attempt")
        return message["body"]

    def start(self, status: int, headers: Headers = ()) -> None:
        fields = [(name.encode(), value.encode()) for name, value in headers]
        start = {"type": "http.response.start", "status": status, "headers": fields}
        self.outgoing.put_nowait(start)

    def send(self, data: bytes) -> None:
        self.outgoing.put_nowait({"type": "http.response.body", "body": data, "more_body": True})

    async def drained(self) -> None:
        """Return at once, because the queue has no limit."""


def application_of(services: Sequence[Mapping[str, object]], invoke: Service) -> AsgiApplication:
    """Build an ASGI application that lists `services`, and runs attempts with `invoke`."""
    versions = {"minProtocolVersion": 5, "maxProtocolVersion": 7}
    manifest = json.dumps({"protocolMode": "BIDI_STREAM", **versions, "services": services})

    async def answer(call: _AsgiCall) -> None:
        with suppress(CallerDisconnected):
            if call.head.path == "/discover":
                call.start(200, (("content-type", MANIFEST_TYPE),))
                call.send(manifest.encode())
            else:
                await invoke(call)
            call.outgoing.put_nowait({"type": "http.response.body"})
        call.outgoing.put_nowait(None)

    async def application(scope: Scope, receive: Receive, send: Send) -> None:
        call = _AsgiCall(scope, receive)
        async with asyncio.TaskGroup() as group:
            group.create_task(answer(call))
            while (message := await call.outgoing.get()) is not None:
                await send(message)

    return application
