"""Connects an ASGI application to the cluster without a socket.

    node ── exchange ── ServiceCall ─▶ http.request … http.disconnect ─▶ app(scope, receive, send)
                                    ◀─ http.response.start, .body …   ◀──┘

Both directions are open at the same time, as with HTTP/2. The application runs in a simulated
process. On a loop of the simulator, that process can be killed in the middle of a handler, like
with kill -9. On an ordinary loop its tasks are cancelled. Module variables of the application
survive this, unlike in a real process. A test that relies on their loss must clear them.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any, Final, TypeAlias

from restate_node.client.sdk.handler_checks import why_never_succeeds
from restate_node.client.streams.transports import TRANSPORT
from restate_node.runtime.asgi import Message
from restate_node.runtime.asgi_calls import request_scope, response_headers, why_no_application
from restate_node.runtime.simulated.hosts import Incarnation
from restate_node.runtime.simulated.services import CallerDisconnected, ServiceCall
from restate_node.testing.errors import NotPossible
from restate_node.testing.machines import ProcessRunner
from restate_node.testing.sdk_clock import TimestampRewriter, begin_attempt
from restate_node.testing.streams import MemoryStreamTransport, Post

AsgiApplication: TypeAlias = Callable[[Any, Any, Any], Awaitable[Any]]
"""The application of any SDK: a callable with scope, receive and send."""

INVOCATION: Final = "application/vnd.restate.invocation"


def check_application(given: object) -> None:
    """Raise NotPossible if the object cannot be called as an ASGI application."""
    if (reason := why_no_application(given) or why_never_succeeds(given)) is not None:
        raise NotPossible(reason)


class ServiceCrashed(Exception):
    """The service crashed while it processed a request."""


class AsgiService:
    """Calls one application. Implements `runtime.simulated.services.Service`."""

    def __init__(
        self,
        application: AsgiApplication,
        processes: ProcessRunner,
        life: Incarnation,
        virtual_ms: Callable[[], int] | None,
        post: Post,
    ) -> None:
        self.post = post
        self.application = application
        self.life = life
        self.delay_s = 0.0
        """Delay before each request, like that of a slow network or a cold start."""
        self.traffic = 0
        """The number of messages in both directions. It changes while the application is active."""
        self._processes = processes
        self._virtual_ms = virtual_ms
        self._running: dict[asyncio.Future[None], None] = {}

    async def __call__(self, call: ServiceCall) -> None:
        """Run one request. Raises ServiceCrashed, and the exceptions of the application."""
        over: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._running[over] = None
        request = AsgiRequest(call, self)
        try:
            task = self._processes.spawn(self.life, self._run(request, over), "service")
            try:
                await over
            finally:
                if self.life.alive:
                    task.cancel()
        finally:
            del self._running[over]

    def crash(self) -> None:
        """Interrupt all running requests. The caller ends the process itself."""
        for over in self._running:
            if not over.done():
                over.set_exception(ServiceCrashed("the service crashed"))

    async def _run(self, request: AsgiRequest, over: asyncio.Future[None]) -> None:
        """Call the application as a task of its process."""
        if self._virtual_ms is not None:
            request.shift = TimestampRewriter(begin_attempt(), self._virtual_ms)
        TRANSPORT.set(request.transport)
        try:
            if self.delay_s:
                await asyncio.sleep(self.delay_s)
            await self.application(request.scope(), request.receive, request.send)
            _settle(over, None if request.has_ended else RuntimeError("no complete response"))
        except Exception as error:
            _settle(over, error)
        finally:
            request.transport.close()


class AsgiRequest:
    """One request, from the application's view."""

    def __init__(self, call: ServiceCall, service: AsgiService) -> None:
        self.shift: TimestampRewriter | None = None
        self.has_ended = False
        self.transport = MemoryStreamTransport(service.post)
        self._call = call
        self._service = service
        self._is_read = False

    def scope(self) -> Message:
        head = self._call.head
        return request_scope(head.method, head.path, head.headers)

    async def receive(self) -> Message:
        """Receive the next ASGI message of the request. Cancellation-safe: no data is lost."""
        if self._is_read:
            await self._call.disconnected()
            return {"type": "http.disconnect"}
        try:
            data = await self._call.receive()
        except CallerDisconnected:
            return {"type": "http.disconnect"}
        self._service.traffic += 1
        self._is_read = not data
        return {"type": "http.request", "body": data, "more_body": bool(data)}

    async def send(self, message: Message) -> None:
        self._service.traffic += 1
        match message["type"]:
            case "http.response.start":
                self._start(message)
            case "http.response.body":
                await self._body(message)
            case _:
                pass

    def _start(self, message: Message) -> None:
        headers = tuple(response_headers(message))
        if not dict(headers).get("content-type", "").startswith(INVOCATION):
            self.shift = None
        self._call.start(message["status"], headers)

    async def _body(self, message: Message) -> None:
        await self.transport.catch_up()
        data = bytes(message.get("body", b""))
        if self.shift is not None:
            data = self.shift.shift(data)
        if data:
            self._call.send(data)
        self.has_ended = not message.get("more_body", False)
        await self._call.drained()


def _settle(over: asyncio.Future[None], error: Exception | None) -> None:
    if over.done():
        return
    if error is None:
        over.set_result(None)
    else:
        over.set_exception(error)
