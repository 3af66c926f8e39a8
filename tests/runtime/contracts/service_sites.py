"""The services for the contract tests of the service transport, and the sites where they run."""

from __future__ import annotations

import asyncio
import random
import socket
from base64 import b64decode
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, field
from typing import Any, cast

import pytest
import zstandard

from restate_node.runtime.link.connection import LinkConnection
from restate_node.runtime.link.stream import LinkStream, StreamBroken
from restate_node.runtime.real.services.lambda_clients import LambdaOptions
from restate_node.runtime.real.services.lambda_transport import LambdaTransport
from restate_node.runtime.real.services.transport import RealServiceTransport
from restate_node.runtime.request_identity import NullSigner
from restate_node.runtime.services import (
    EndpointAddress,
    Headers,
    HttpVersion,
    RequestHead,
    ServiceTransport,
)
from restate_node.runtime.simulated.hosts import Incarnation
from restate_node.runtime.simulated.services import CallerDisconnected, ServiceCall, SimServices
from restate_node.runtime.task_center import TaskCenter
from restate_node.runtime.watch import Watch
from restate_node.types.execution.schema import Schema
from restate_node.types.ids import Version
from restate_node.worker_pool.link_exchange import LinkedProcess
from restate_node.worker_pool.pool import WorkerPool
from restate_node.worker_pool.worker import Worker
from tests.runtime.function_api import answer, function_api
from tests.runtime.service_servers import ServerPlan, http1_server, http2_server

HTML = (("content-type", "text/html"),)
PIECE = bytes(range(256)) * 256


@dataclass
class Services:
    """Services that callers select by path, and what the services recorded."""

    gone: asyncio.Event = field(default_factory=asyncio.Event)
    let_go: asyncio.Event = field(default_factory=asyncio.Event)

    async def serve(self, call: ServiceCall) -> None:
        match call.head.path:
            case "/echo":
                await self.echo(call)
            case "/whole":
                await self.whole(call)
            case "/large":
                await self.large(call)
            case "/stalled":
                await self.let_go.wait()
                await self.whole(call)
            case "/html":
                await self.whole_request(call)
                call.start(500, HTML)
                call.send(b"<html>broken</html>")
            case "/raises":
                await self.whole_request(call)
                call.start(200)
                call.send(b"some")
                raise RuntimeError("service failed")
            case _:
                call.start(404)

    async def echo(self, call: ServiceCall) -> None:
        """Return each piece as it arrives. Record when the caller is gone."""
        call.start(200, (("x-method", call.head.method),))
        try:
            while data := await call.receive():
                call.send(data)
                await call.drained()
        except CallerDisconnected:
            self.gone.set()
            raise

    async def whole_request(self, call: ServiceCall) -> int:
        length = 0
        while data := await call.receive():
            length += len(data)
        return length

    async def whole(self, call: ServiceCall) -> None:
        length = await self.whole_request(call)
        call.start(200)
        call.send(str(length).encode())

    async def large(self, call: ServiceCall) -> None:
        """Return as many pieces as the request asks for."""
        count = int(await call.receive())
        call.start(200)
        for _ in range(count):
            call.send(PIECE)
            await call.drained()


@dataclass(frozen=True)
class Site:
    """Services that a transport reaches."""

    transport: ServiceTransport
    address: EndpointAddress
    absent: EndpointAddress
    services: Services


@asynccontextmanager
async def http2_site() -> AsyncIterator[Site]:
    services, transport = Services(), RealServiceTransport()
    async with http2_server(ServerPlan(services.serve)) as uri:
        absent = EndpointAddress("http://127.0.0.1:1")
        yield Site(transport, EndpointAddress(uri), absent, services)
        await transport.close()


@asynccontextmanager
async def http1_site() -> AsyncIterator[Site]:
    services, transport = Services(), RealServiceTransport()
    version = HttpVersion.HTTP_1_1
    async with http1_server(services.serve) as (uri, _):
        absent = EndpointAddress("http://127.0.0.1:1", version)
        yield Site(transport, EndpointAddress(uri, version), absent, services)
        await transport.close()


@asynccontextmanager
async def simulated_site() -> AsyncIterator[Site]:
    services = Services()
    world = SimServices(asyncio.get_running_loop(), random.Random(1))
    world.serve("http://service", services.serve)
    transport = world.mount(Incarnation("node-1", 1))
    absent = EndpointAddress("http://absent")
    yield Site(transport, EndpointAddress("http://service"), absent, services)
    await transport.close()


class LinkServiceCall:
    """A service's view of a stream of a link."""

    def __init__(self, stream: LinkStream) -> None:
        self.head = RequestHead(*stream.head)
        self.send, self.drained = stream.send, stream.drained
        self._stream = stream

    async def receive(self) -> bytes:
        try:
            return await self._stream.receive()
        except StreamBroken:
            raise CallerDisconnected from None

    def start(self, status: int, headers: Headers = ()) -> None:
        self._stream.start(status, headers)


@asynccontextmanager
async def link_site() -> AsyncIterator[Site]:
    services, loop, tasks = Services(), asyncio.get_running_loop(), set[asyncio.Task[None]]()

    async def serve(stream: LinkStream) -> None:
        with suppress(CallerDisconnected, RuntimeError):
            await services.serve(cast("ServiceCall", LinkServiceCall(stream)))
            stream.finish()
            await stream.drained()
        stream.abort()

    def new_link() -> LinkConnection:
        return LinkConnection(lambda _, stream: tasks.add(loop.create_task(serve(stream))))

    ends = [await loop.create_unix_connection(new_link, sock=end) for end in socket.socketpair()]
    (_, near), (_, far) = ends
    centre = TaskCenter()
    transport = WorkerPool(None, Watch(Schema(Version(0))), centre)
    address = EndpointAddress("connect://site")
    transport.local.add(Worker(LinkedProcess(near, NullSigner()), address.uri, frozenset(), None))
    yield Site(transport, address, address, services)
    await transport.close()
    await centre.stop(timeout_s=1)
    near.close()
    far.close()
    services.let_go.set()
    await asyncio.gather(asyncio.sleep(0), *tasks)


class FunctionServiceCall:
    """A service's view of a Lambda event."""

    def __init__(self, event: dict[str, Any]) -> None:
        self.head = RequestHead(event["httpMethod"], event["path"], tuple(event["headers"].items()))
        body = b64decode(event["body"])
        packed = event["headers"].get("content-encoding") == "zstd"
        self._body = zstandard.decompress(body) if packed else body
        self.status = 0
        self.headers: Headers = ()
        self.out = bytearray()

    async def receive(self) -> bytes:
        taken, self._body = self._body, b""
        return taken

    def start(self, status: int, headers: Headers = ()) -> None:
        self.status, self.headers = status, headers

    def send(self, data: bytes) -> None:
        self.out += data

    async def drained(self) -> None:
        """Does nothing, because Lambda has no flow control."""

    def answer(self) -> dict[str, Any]:
        body, headers = bytes(self.out), dict(self.headers)
        if len(body) > 1024 * 1024:
            body, headers["content-encoding"] = zstandard.compress(body), "zstd"
        return answer(body, self.status, headers)


@asynccontextmanager
async def function_site() -> AsyncIterator[Site]:
    services, arn = Services(), "arn:aws:lambda:eu-central-1:1:function:f:1"
    address = EndpointAddress(arn, HttpVersion.HTTP_1_1, unpacks_zstd=True)
    absent = EndpointAddress("arn:aws:lambda:eu-central-1:1:function:absent:1")

    async def serve(event: dict[str, Any]) -> Any:
        call = FunctionServiceCall(event)
        await services.serve(cast("ServiceCall", call))
        return call.answer()

    async with function_api() as api:
        api.functions[arn] = serve
        transport = LambdaTransport(LambdaOptions(), NullSigner(), (), 4 * 1024 * 1024)
        yield Site(transport, address, absent, services)
        await transport.close()


CONNECTED_SITES = [http2_site, http1_site, simulated_site]
"""The sites that notice at once that no service is listening."""
SITES = [
    *CONNECTED_SITES,
    link_site,
    # The AWS library starts slowly: half a second per test.
    pytest.param(function_site, marks=pytest.mark.slow),
]
DUPLEX_SITES = [http2_site, simulated_site, link_site]
