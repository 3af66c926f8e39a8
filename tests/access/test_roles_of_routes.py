"""With `mode = "require"`, each route of both ports serves exactly the roles that it declares."""

from __future__ import annotations

import asyncio
import re
from collections.abc import AsyncIterator, Iterator
from contextlib import suppress
from functools import cache
from queue import SimpleQueue
from typing import Any, get_args

import grpc
import pytest

from restate_node.node.serving.admin_api import admin_api, admin_api_with_page
from restate_node.roles.admin.rest.routes import AdminRoute
from restate_node.roles.http_ingress.paths import HealthPath, RequestPath, SignedStreamPath
from restate_node.runtime.services import HttpVersion
from restate_node.types.execution.invocations import parse_id_text
from restate_node.wire.awakeable_ids import awakeable_id
from restate_node.wire.ingestion import LAST_RECORDS_PATH, PATH
from restate_node.wire.pb import ingestion_pb2 as pb
from tests.access.guarded_node import (
    ENTRIES,
    WITHIN_S,
    Client,
    entry,
    headers,
    logged,
    mirror,
    other,
    running,
    token,
    wait_for_line,
    write_tokens,
)
from tests.compatibility.public_api import INGRESS_PATHS, INVOCATION
from tests.node.node_world import NodeWorld, run
from tests.process.node_processes import NodeProcess, with_members
from tests.process.sdk_services import serve_here
from tests.waiting import until

OPEN = {"GET /health", "GET /cluster-health", "POST /ui/api/login", "POST /ui/api/logout"}
HAVE = {
    "invoke": {"invoke", "admin"},
    "read": {"read", "operate", "admin"},
    "operate": {"operate", "admin"},
    "admin": {"admin"},
}
"""The tokens that have each role."""
STRANGERS = (None, "wrong", "expired")
ROLES = {
    "POST /query": "read",
    "GET /deployments": "read",
    "GET /workers": "read",
    "POST /workers/pin": "operate",
    "POST /workers/unpin": "operate",
    "POST /workers/use": "operate",
    "POST /deployments": "admin",
    "PATCH /deployments/{deployment}": "admin",
    "DELETE /deployments/{deployment}": "admin",
    "POST /deployments/bulk-delete": "admin",
    "POST /deployments/check": "admin",
    "POST /deployments/{deployment}/move": "operate",
    "POST /deployments/{deployment}/pause-misfits": "operate",
    "GET /invocations/{invocation}/journal": "read",
    "PATCH /services/{service}": "admin",
    "DELETE /services/{service}/settings/{setting}": "operate",
    "POST /services/{service}/state": "operate",
    "PATCH /invocations/{invocation}/kill": "operate",
    "POST /internal/batches/apply": "operate",
    "PUT /limits/rules": "operate",
    "POST /schedules": "operate",
    "POST /ui/api/send": "invoke",
}
READING = re.compile(
    r"GET .*|POST /query|POST /ui/api/(?!send).*|.*/\{action\}|POST .*/serdes/.*"
    r"|.*/batches/(list|plan)"
)
"""The only routes for which the role read may be enough."""


@cache
def admin_paths() -> dict[str, AdminRoute]:
    """All routes of the admin port, from the applications of a simulated node."""
    found: list[AdminRoute] = []

    async def scenario(world: NodeWorld) -> None:
        world.start("node-1")
        await world.ready("node-1")
        for build in (admin_api, admin_api_with_page):
            application: Any = build(world.nodes["node-1"])
            found.extend(application.paths)

    run(scenario)
    return {f"{path.method} {path.path}": path for path in found}


def test_each_route_declares_its_role() -> None:
    """Goal: no route is open, or open to readers, by accident. How: the tables of both ports."""
    roles = {request: path.role for request, path in admin_paths().items()}
    assert {request for request, role in roles.items() if role is None} == OPEN
    assert ROLES.items() <= roles.items()
    assert [
        one for one, role in roles.items() if role == "read" and not READING.fullmatch(one)
    ] == []
    without_role = [kind for kind in get_args(RequestPath) if kind.role is None]
    assert without_role == [SignedStreamPath, HealthPath]
    with pytest.raises(TypeError, match="role"):
        AdminRoute("GET", "/new", headers, "Without a role")  # type: ignore[call-arg]


@pytest.fixture(
    scope="module",
    params=[1, pytest.param(2, marks=pytest.mark.slow)],
    ids=["one member", "two members"],
)
def node(request: pytest.FixtureRequest, tmp_path_factory: Any) -> Iterator[NodeProcess]:
    admin_paths()  # The simulator needs its own event loop.
    directory = tmp_path_factory.mktemp("roles")
    lines = write_tokens(directory), 'auth.mode = "require"', *with_members(request.param)

    async def register() -> None:
        wanted = {"uri": serve_here(mirror, other), "additional_headers": {"x-key": "4711"}}
        async with Client() as client:
            assert (
                await client.ask(node.admin, "POST /deployments", "admin", wanted)
            ).status == 201

    with running(directory, *lines) as node:
        asyncio.run(register())
        yield node


@pytest.fixture(params=[HttpVersion.HTTP_1_1, HttpVersion.HTTP_2], ids=["http1", "http2"])
async def client(request: pytest.FixtureRequest) -> AsyncIterator[Client]:
    async with Client(request.param) as opened:
        yield opened


async def check(client: Client, port: str, request: str, role: str | None) -> None:
    """Send the request without a valid token, and with each role."""
    for name in (*STRANGERS, *HAVE):
        answer = await client.ask(port, request, name)
        if role is None or name in HAVE[role]:
            assert answer.status not in (401, 403), (request, name, answer)
        elif name in STRANGERS:
            assert answer.status == 401, (request, name, answer)
            assert answer.headers["www-authenticate"].startswith("Bearer")
        else:
            assert answer.status == 403, (request, name, answer)
            assert request.startswith("HEAD") or f"the role {role}" in answer.json["message"]


@pytest.mark.medium
@pytest.mark.process
async def test_the_admin_port(node: NodeProcess, client: Client) -> None:
    """Goal: each route serves its role and no weaker one. How: all routes with all tokens."""
    for request, path in admin_paths().items():
        filled = re.sub(r"\{[\w:]+\}", "x", request)
        await check(client, node.admin, filled, path.role)
    await check(client, node.admin, "PATCH /v3/invocations/x/kill", "operate")
    answer = await client.ask(node.admin, "DELETE /services/x/settings/public", "operate")
    assert answer.status == 403 and "the role admin" in answer.json["message"]
    for unknown in ("GET /nothing", "PUT /version", "GET /v9/health", "POST /ui/", "POST /health"):
        await check(client, node.admin, unknown, "read")
    assert (await client.ask(node.admin, "GET /ui/")).status == 200


@pytest.mark.medium
@pytest.mark.process
async def test_the_ingress_port(node: NodeProcess, client: Client) -> None:
    """Goal: the same, and strangers learn no names of services. How: all forms of paths."""
    for path in (*INGRESS_PATHS, "/Mirror/headers", "/Mirror/none", "/restate/none", "/"):
        role = None if path == "/restate/health" else "invoke"
        for method in ("GET", "POST"):
            await check(client, node.ingress, f"{method} {path}", role)
    seen = {
        name: sorted((await client.ask(node.ingress, "GET /restate/health", name)).json["services"])
        for name in (None, "limited", "read")
    }
    assert seen == {None: [], "limited": ["Mirror"], "read": ["Mirror", "Other"]}
    assert (await client.ask(node.ingress, "OPTIONS /Mirror/headers")).status == 200


@pytest.mark.medium
@pytest.mark.process
async def test_other_spellings(node: NodeProcess, client: Client) -> None:
    """Goal: no spelling of a path reaches its handler with a weaker role. How: a list of them."""
    rule = [{"pattern": "*", "limits": {"concurrency": 1}}]
    for path in (
        *("/limits/rules/", "//limits/rules", "/v2/limits/rules", "/v2/v2/limits/rules"),
        *("/%6cimits/rules", "/limits%2frules", "/health/../limits/rules", "/ui/../limits/rules"),
        *("/limits/rules?/health", "/limits/rules%0a", "/LIMITS/rules", "/limits/./rules"),
    ):
        assert (await client.ask(node.admin, f"PUT {path}", None, rule)).status == 401, path
        assert (await client.ask(node.admin, f"PUT {path}", "read", rule)).status >= 300, path
    assert await client.rows(node, "SELECT * FROM sys_rules") == []
    for path in (
        *("//Other/wait/send/", "/restate/send/Other/wait", "/restate/scope/a/send/Other/wait"),
        *("/restate/health/../../Other/wait", "/Mirror/../Other/wait", "/%4fther/wait/send"),
        *("/Other/wait/send?/restate/health", "/restate/workflow/Other/k/output"),
    ):
        for name in (None, "limited"):
            assert (await client.ask(node.ingress, f"POST {path}", name)).status >= 400, path


@pytest.mark.medium
@pytest.mark.process
async def test_a_token_goes_no_further(node: NodeProcess, client: Client) -> None:
    """Goal: handlers get the name, and neither they nor journal and log get the token. How: forge
    the name, send the page's cookie, and call through the page.
    """
    cookie = f"a=1; restate_token={token('admin')}"
    asked = "POST /Mirror/headers"
    seen = (
        await client.ask(node.ingress, asked, "invoke", cookie=cookie, x_restate_caller="x")
    ).json
    assert (seen["x-restate-caller"], seen["cookie"]) == ("invoke", "a=1")
    assert (await client.ask(node.ingress, asked, cookie=cookie)).status == 401
    forged = await client.ask(
        node.admin, "POST /schedules/a/pause", cookie=cookie, origin=node.ingress
    )
    assert forged.status == 401
    send = "POST /ui/api/send?service=Mirror&handler=headers"
    sent = (await client.ask(node.admin, send, cookie=cookie)).json["invocationId"]
    seen = (await client.ask(node.ingress, f"GET /restate/attach/{sent}", "limited")).json
    assert seen["x-restate-caller"] == "admin" and "cookie" not in seen
    stored = [
        bytes.fromhex(row["raw"]) for row in await client.rows(node, "SELECT raw FROM sys_journal")
    ]
    assert any(b"x-restate-caller" in raw for raw in stored)
    assert not any(b"rst_" in raw for raw in stored) and logged(node, "rst_") == []


@pytest.mark.medium
@pytest.mark.process
async def test_a_token_for_one_service(node: NodeProcess, client: Client) -> None:
    """Goal: it reaches no invocation of another service, by whatever name. How: each way."""
    sent = await client.ask(node.ingress, "POST /Other/wait/send", "invoke", idempotency_key="k")
    found = sent.json["invocationId"]
    awakeable = awakeable_id(parse_id_text(found), 17)
    by_id = {"target": "invocation", "invocationId": found}
    for port, request, body in (
        (node.ingress, "POST /Other/wait/send", None),
        (node.ingress, f"GET /restate/output/{found}", None),
        (node.ingress, "GET /restate/invocation/Other/wait/k/status", None),
        (node.ingress, "GET /restate/invocation/Other/wait/unused/output", None),
        (node.ingress, "POST /restate/attach", by_id),
        (node.ingress, f"GET /restate/invocation/{found}/stream", None),
        (node.ingress, f"POST /restate/invocation/{found}/stream-address", None),
        (node.ingress, "POST /restate/invocation/Other/wait/k/stream-address", None),
        (node.ingress, f"POST /restate/awakeables/{awakeable}/resolve", "x"),
        (node.admin, "POST /ui/api/send?service=Other&handler=wait", None),
    ):
        answer = await asyncio.wait_for(client.ask(port, request, "limited", body), WITHIN_S)
        assert answer.status == 403 and "invoke for Other" in answer.json["message"], request
    unknown = await client.ask(node.ingress, f"GET /restate/output/{INVOCATION}", "limited")
    assert unknown.status == 404


@pytest.mark.medium
@pytest.mark.process
async def test_a_signed_address_opens_one_stream(node: NodeProcess, client: Client) -> None:
    """Goal: without a token, only the address as it was given. How: change each of its parts."""

    async def address(query: str = "") -> list[str]:
        sent = await client.ask(node.ingress, "POST /Mirror/number/send", "invoke", 1)
        request = f"POST /restate/invocation/{sent.json['invocationId']}/stream-address{query}"
        return re.split(r"[/.]", (await client.ask(node.ingress, request, "invoke")).json["path"])

    async def read(invocation: str, expiry: str, signature: str) -> tuple[int, bytes]:
        path = f"/restate/streams/{invocation}/{expiry}.{signature}"
        answer = await client.ask(node.ingress, f"GET {path}")
        return answer.status, answer.body

    *_, invocation, expiry, signature = await address()
    *_, other, early, of_other = await address("?expires-in=1ms")
    assert (await read(invocation, expiry, signature))[0] == 200
    for forged in (
        (other, expiry, signature),
        (invocation, str(int(expiry) + 1), signature),
        (invocation, expiry, of_other),
    ):
        status, body = await read(*forged)
        assert status == 403 and b"wrong signature" in body, forged
    status, body = await read(other, early, of_other)
    assert status == 403 and b"expired" in body


@pytest.mark.medium
@pytest.mark.process
async def test_readers_get_no_credentials(node: NodeProcess, client: Client) -> None:
    """Goal: a reader cannot call a deployment as the node does. How: read its headers."""
    for name, shown in (("operate", "***"), ("admin", "4711")):
        [listed] = (await client.ask(node.admin, "GET /deployments", name)).json["deployments"]
        one = (await client.ask(node.admin, f"GET /deployments/{listed['id']}", name)).json
        assert listed["additional_headers"] == one["additional_headers"] == {"x-key": shown}


@pytest.mark.medium
@pytest.mark.process
async def test_ingestion(node: NodeProcess) -> None:
    """Goal: gRPC needs the role, too, for each record. How: each token; then revoke one while its
    stream is open.
    """
    codes = grpc.StatusCode
    write_tokens(node.directory, [*ENTRIES, entry("feed", "invoke")])
    wait_for_line(node, "tokens reloaded")
    target, no_proxy = node.ingress.removeprefix("http://"), [("grpc.enable_http_proxy", 0)]

    def about(name: str | None) -> Any:
        return [("authorization", f"Bearer {token(name)}")] if name else []

    def requests(service: str) -> list[pb.IngestionRequest]:
        first = {"offset": 0, "service": "Mirror", "handler": "headers"}
        second = {"offset": 1, "service": service, "handler": "wait"}
        return [
            pb.IngestionRequest(start={}),
            *(pb.IngestionRequest(invocation=one) for one in (first, second)),
        ]

    # The asynchronous client loses the status of a stream that ends while it writes.
    with grpc.insecure_channel(target, no_proxy) as channel:
        encode, decode = pb.IngestionRequest.SerializeToString, pb.IngestionResponse.FromString
        open_stream = channel.stream_stream(PATH, encode, decode)
        for name in (*STRANGERS, *HAVE, "limited"):
            refusal = codes.UNAUTHENTICATED if name in STRANGERS else codes.PERMISSION_DENIED
            call = open_stream(iter(requests("Other")), WITHIN_S, about(name))
            assert end_of(call) is (codes.OK if name in HAVE["invoke"] else refusal), name
            last = channel.unary_unary(LAST_RECORDS_PATH).future(b"", WITHIN_S, about(name))
            assert last.code() is (codes.OK if name in {*HAVE["invoke"], "limited"} else refusal)
        unsent: SimpleQueue[pb.IngestionRequest | None] = SimpleQueue()
        call = open_stream(iter(unsent.get, None), WITHIN_S, about("feed"))
        start, first, second = requests("Other")
        unsent.put(start)
        unsent.put(first)
        assert next(call).HasField("last_committed")
        write_tokens(node.directory)
        ask = channel.unary_unary(LAST_RECORDS_PATH).future  # It reaches the member of the stream.
        await until(lambda: ask(b"", WITHIN_S, about("feed")).code() is codes.UNAUTHENTICATED)
        async with Client() as client:
            unsent.put(second)
            unsent.put(None)
            assert end_of(call) is codes.UNAUTHENTICATED
            inputs = await client.rows(node, "SELECT entry_json FROM sys_journal WHERE index = 0")
    assert sum('"x-restate-caller","value":"feed"' in row["entry_json"] for row in inputs) == 1


def end_of(call: Any) -> grpc.StatusCode:
    with suppress(grpc.RpcError):
        list(call)
    return call.code()
