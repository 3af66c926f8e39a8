"""The admin API by plain ASGI calls, with services that answer discovery from a table."""

from __future__ import annotations

import json
import random
from dataclasses import dataclass, field
from typing import Any, cast

from starlette.requests import Request
from starlette.responses import JSONResponse, Response

from restate_node.access.auth_middleware import Authenticator
from restate_node.cluster.metadata.cache import MetadataCache
from restate_node.cluster.partition_client import PartitionClient
from restate_node.cluster.rule_store import RuleStore
from restate_node.roles.admin.flow_control import FlowControl
from restate_node.roles.admin.invocation_control import ControlRequest, PinnedService
from restate_node.roles.admin.registry import SchemaRegistry
from restate_node.roles.admin.rest.application import AdminApplication, AdminContext
from restate_node.roles.admin.rest.cluster import ServerInfo
from restate_node.roles.admin.rest.csrf import OriginPolicy
from restate_node.runtime.meters import Meters
from restate_node.runtime.services import (
    EndpointAddress,
    Exchange,
    ExchangeBroken,
    FailureCause,
    HttpVersion,
    RequestHead,
    ResponseHead,
    ServiceUnreachable,
)
from restate_node.runtime.watch import Watch
from restate_node.types.execution.invocations import RawInvocationId
from restate_node.types.execution.schema import HandlerDefaults
from restate_node.types.log.offsets import Lsn
from restate_node.types.messages.invocations import ControlReply, ControlStatus
from tests.roles.admin.rest.described import check_exchange
from tests.worlds import MemoryStore

MANIFEST_TYPE = "application/vnd.restate.endpointmanifest.v4+json"
NOW_MS = 1_795_416_147_571


def service(name: str, ty: str = "SERVICE", *handlers: dict[str, Any], **fields: Any) -> Any:
    return {"name": name, "ty": ty, "handlers": list(handlers) or [{"name": "run"}], **fields}


def manifest(*services: Any, **fields: Any) -> dict[str, Any]:
    head = {"protocolMode": "BIDI_STREAM", "minProtocolVersion": 5, "maxProtocolVersion": 7}
    return {**head, "services": list(services), **fields}


class StoppedClock:
    """Always the same moment."""

    def unix_ms(self) -> int:
        return NOW_MS

    def monotonic(self) -> float:
        return 0.0


class Answering:
    """An exchange whose response is there at once."""

    unsent_bytes = 0

    def __init__(self, head: ResponseHead, body: bytes, sent: list[bytes] | None = None) -> None:
        self._head = head
        self._sent = sent
        self._pieces = [body] if body else []

    def send(self, data: bytes) -> None:
        assert self._sent is not None, "discovery has no body"
        self._sent.append(data)

    async def drained(self) -> None:
        return

    def finish(self) -> None:
        return

    async def response(self) -> ResponseHead:
        return self._head

    async def receive(self) -> bytes:
        return self._pieces.pop() if self._pieces else b""

    def abort(self) -> None:
        return


@dataclass
class Endpoints:
    """Serves manifests by address. Any other address refuses connections."""

    manifests: dict[str, Any] = field(default_factory=dict[str, Any])
    asked: list[tuple[EndpointAddress, RequestHead]] = field(
        default_factory=list[tuple[EndpointAddress, RequestHead]]
    )
    failure: FailureCause = FailureCause.REFUSED
    status: int = 200
    losses: list[FailureCause | int] = field(default_factory=list[FailureCause | int])
    """How the next attempts end: before there is an answer, or with this status."""
    sent: list[bytes] = field(default_factory=list[bytes])
    """The bodies of requests for previews."""

    async def open(self, address: EndpointAddress, head: RequestHead) -> Exchange:
        self.asked.append((address, head))
        loss = self.losses.pop(0) if self.losses else None
        sent = self.sent if head.path.startswith("/serdes/") else None
        if isinstance(loss, int):
            return Answering(ResponseHead(loss, (), HttpVersion.HTTP_2), b"not ready", sent)
        if loss is not None:
            raise ExchangeBroken(address, loss, "it was not to be")
        if address.uri not in self.manifests:
            raise ServiceUnreachable(address, self.failure, "it did not work")
        if sent is not None:
            html = (("content-type", "text/html"),)
            return Answering(ResponseHead(200, html, HttpVersion.HTTP_2), b"translated", sent)
        version = address.http_version
        if version is HttpVersion.NEGOTIATED:
            version = HttpVersion.HTTP_2
        headers = (("content-type", MANIFEST_TYPE), ("x-restate-server", "sdk/1"))
        body = json.dumps(self.manifests[address.uri]).encode()
        return Answering(ResponseHead(self.status, headers, version), body)

    async def close(self) -> None:
        return


@dataclass
class Patches:
    """A fake patcher that records requests, or fails as the test specifies."""

    patches: list[tuple[str, str, dict[str, bytes], str | None]] = field(
        default_factory=list[tuple[str, str, dict[str, bytes], str | None]]
    )
    error: Exception | None = None

    async def patch(
        self,
        service: str,
        key: str,
        new_state: dict[str, bytes],
        expected_version: str | None,
        scope: str | None = None,
    ) -> Lsn:
        if self.error is not None:
            raise self.error
        self.patches.append(
            (service if scope is None else f"{scope}/{service}", key, new_state, expected_version)
        )
        return Lsn(1)


@dataclass
class Controls:
    """Fake leaders that record requests and answer as the test specifies."""

    asked: list[ControlRequest] = field(default_factory=list[ControlRequest])
    answer: ControlReply = field(default_factory=lambda: ControlReply(ControlStatus.DONE))
    standing: PinnedService | None = field(
        default_factory=lambda: PinnedService("Greeter", False, None, None)
    )
    error: Exception | None = None

    async def control(self, request: ControlRequest) -> ControlReply:
        if self.error is not None:
            raise self.error
        self.asked.append(request)
        return self.answer

    async def standing_of(self, invocation: RawInvocationId) -> PinnedService | None:
        return self.standing


@dataclass
class Reply:
    """A response, taken apart."""

    status: int
    headers: dict[str, str]
    body: bytes

    @property
    def json(self) -> Any:
        return json.loads(self.body)

    def refused(self, status: int, code: str | None = None) -> str:
        """The message of an error, once its form is right."""
        assert self.status == status, self
        content = self.json
        assert set(content) == {"message", "restate_code"} and content["restate_code"] == code
        return content["message"]


async def no_rows(_: Request) -> Response:
    return JSONResponse({"rows": []})


class Bench:
    """One admin server."""

    def __init__(self, routing_headers: tuple[str, ...] = ()) -> None:
        self.cache = MetadataCache("test")
        self.store = MemoryStore()
        self.endpoints = Endpoints()
        self.patches = Patches()
        self.controls = Controls()
        self.no_room: str | None = None
        self.defaults = Watch(HandlerDefaults())
        registry = SchemaRegistry(
            self.cache,
            self.store,
            self.endpoints,
            StoppedClock(),
            random.Random(1),
            routing_headers=routing_headers,
        )
        no_partitions = cast(PartitionClient, None)
        self.application = AdminApplication(
            AdminContext(
                about=ServerInfo("1.7.12", "1.2.3", lambda: "http://ingress:8080/"),
                defaults=self.defaults,
                authenticator=Authenticator("admin", StoppedClock(), Meters(), is_for_ui=True),
                nodes=self.cache.nodes,
                registry=registry,
                services=self.endpoints,
                patcher=self.patches,
                controls=self.controls,
                no_room=lambda: self.no_room,
                origin_policy=OriginPolicy(tuple),
                flow=FlowControl(RuleStore(self.store), self.cache, no_partitions, StoppedClock()),
                query=no_rows,
            )
        )

    async def call(
        self,
        method: str,
        path: str,
        *chunks: bytes,
        content_type: str = "application/json",
        **headers: str,
    ) -> Reply:
        """One request in as many pieces as given. A success must be as `/openapi` describes it."""
        pieces = list(chunks or (b"",))
        sent: list[dict[str, Any]] = []

        async def receive() -> dict[str, Any]:
            if not pieces:
                return {"type": "http.disconnect"}
            body = pieces.pop(0)
            return {"type": "http.request", "body": body, "more_body": bool(pieces)}

        async def send(message: Any) -> None:
            sent.append(dict(message))

        path, _, query = path.partition("?")
        scope = {
            "type": "http", "asgi": {"version": "3.0"}, "http_version": "1.1", "method": method,
            "path": path, "raw_path": path.encode(), "query_string": query.encode(),
            "root_path": "",
            "headers": [
                (name.encode(), value.encode())
                for name, value in {"content-type": content_type, **headers}.items()
            ],
            "scheme": "http", "server": ("test", 80), "client": ("test", 1),
        }  # fmt: skip
        await self.application(scope, receive, send)
        body = b"".join(message.get("body", b"") for message in sent[1:])
        headers = {name.decode(): value.decode() for name, value in sent[0]["headers"]}
        if sent[0]["status"] < 300 and path != "/openapi":
            document = (await self.call("GET", "/openapi")).body
            check_exchange(document, f"{method} {path}", b"".join(chunks), sent[0]["status"], body)
        return Reply(sent[0]["status"], headers, body)

    async def post(self, path: str, **content: Any) -> Reply:
        return await self.call("POST", path, json.dumps(content).encode())

    async def patch(self, path: str, **content: Any) -> Reply:
        return await self.call("PATCH", path, json.dumps(content).encode())

    async def register(self, uri: str, *services: Any, **options: Any) -> str:
        """Register what is there; the id of the deployment."""
        self.endpoints.manifests[uri] = manifest(*services)
        reply = await self.post("/deployments", uri=uri, **options)
        assert reply.status in (200, 201), reply
        return reply.json["id"]
