"""Registering, looking at and changing deployments and services over HTTP."""

from __future__ import annotations

import json
import re
from typing import Any

import pytest
from structlog.testing import capture_logs

from restate_node.roles.admin.discovery import MANIFEST_BYTES_MAX
from restate_node.runtime.services import FailureCause, HttpVersion
from restate_node.runtime.simulated.loop import SimLoop
from restate_node.types.cluster.metadata_kv import VALUE_BYTES_MAX, VersionedValue
from restate_node.wire.endpoint_manifest import ACCEPT
from restate_node.wire.schema import decode_schema
from tests.roles.admin.rest.rest_world import Bench, manifest, service
from tests.worlds import simulated

GREETER = service("Greeter", "SERVICE", {"name": "greet"})
COUNTER = service(
    "Counter",
    "VIRTUAL_OBJECT",
    {
        "name": "add",
        "input": {"required": False, "contentType": "application/json",
                  "jsonSchema": {"type": "integer"}},
        "output": {"contentType": "application/json", "jsonSchema": {"type": "integer"}},
        "documentation": "Adds.",
    },
    {"name": "get", "ty": "SHARED", "input": {}, "output": {}},
)  # fmt: skip
SIGNUP = service("Signup", "WORKFLOW", {"name": "run"}, {"name": "status", "ty": "SHARED"})
URI = "http://host:9080/"
ARN = "arn:aws:lambda:eu-central-1:123456789012:function:greeter:1"
ROLE = "arn:aws:iam::123456789012:role/invoker"
UNKNOWN = "dp_14hZJ9Uizbmw6Oz6JIGSecN"


@pytest.fixture
def bench() -> Bench:
    return Bench()


async def test_registration(bench: Bench) -> None:
    """Goal: 201 with everything discovered, then 200; the request of the discovery."""
    bench.endpoints.manifests[URI] = manifest(GREETER, COUNTER, SIGNUP)
    reply = await bench.post(
        "/deployments", uri="http://HOST:9080", additional_headers={"X-A": "b"}, metadata={"m": "n"}
    )
    reported = reply.json
    assert reply.status == 201 and reply.headers["location"] == f"deployments/{reported['id']}"
    assert reported["id"].startswith("dp_1") and reported["sdk_version"] == "sdk/1"
    assert {known["name"]: known["revision"] for known in reported["services"]} == {
        "Greeter": 1, "Counter": 1, "Signup": 1,
    }  # fmt: skip
    (address, head), *more = bench.endpoints.asked
    assert not more and (address.uri, address.http_version) == (URI, HttpVersion.NEGOTIATED)
    assert (head.method, head.path) == ("GET", "/discover")
    assert dict(head.headers) == {
        "accept": ACCEPT, "x-a": "b",
    }  # fmt: skip
    again = await bench.post("/deployments", uri=URI)
    assert again.status == 200 and again.json["id"] == reported["id"]
    stored = decode_schema(bench.store.values["schema_registry"].data)
    assert stored == bench.cache.schema.value and stored.version == 1
    deployment = stored.deployments[reported["id"]]
    assert (deployment.additional_headers, deployment.metadata) == ({"x-a": "b"}, {"m": "n"})


async def test_views_are_those_of_the_reference(bench: Bench) -> None:
    """Goal: field by field what Restate 1.7.12 shows for such a service."""
    deployment = await bench.register(URI, COUNTER)
    assert (await bench.call("GET", "/services/Counter")).json == {
        "name": "Counter",
        "ty": "VirtualObject",
        "handlers": [
            {
                "name": "add",
                "ty": "Exclusive",
                "documentation": "Adds.",
                "public": True,
                "input_description": "JSON integer",
                "output_description": "JSON integer",
                "input_json_schema": {"type": "integer"},
                "output_json_schema": {"type": "integer"},
                "retry_policy": {"max_attempts": None},
            },
            {
                "name": "get",
                "ty": "Shared",
                "public": True,
                "input_description": "none",
                "output_description": "none",
                "retry_policy": {"max_attempts": None},
            },
        ],
        "deployment_id": deployment,
        "revision": 1,
        "public": True,
        "idempotency_retention": "1d",
        "journal_retention": "1d",
        "inactivity_timeout": "1m",
        "abort_timeout": "10m",
        "enable_lazy_state": False,
        "state_preload_policy": "All",
        "retry_policy": {
            "initial_interval": "500ms",
            "exponentiation_factor": 2.0,
            "max_attempts": 70,
            "max_interval": "1m",
            "on_max_attempts": "Pause",
        },
    }
    (listed,) = (await bench.call("GET", "/deployments")).json["deployments"]
    assert listed == {
        "type": "http",
        "id": deployment,
        "uri": URI,
        "protocol_type": "BidiStream",
        "http_version": "HTTP/2.0",
        "created_at": "2026-11-23T06:42:27.571000000Z",
        "min_protocol_version": 5,
        "max_protocol_version": 7,
        "sdk_version": "sdk/1",
        "services": [{"name": "Counter", "revision": 1}],
    }
    one = (await bench.call("GET", f"/deployments/{deployment}")).json
    assert one["services"][0]["handlers"][0]["name"] == "add"
    handlers = (await bench.call("GET", "/services/Counter/handlers")).json["handlers"]
    assert (await bench.call("GET", "/services/Counter/handlers/get")).json == handlers[1]


async def test_an_sdk_says_whether_it_is_bidirectional(bench: Bench) -> None:
    """Goal: the SDK's declared mode counts, also over HTTP/1.1, and the API shows its effects.
    How: an SDK that serves both directions at once, then one that does not.
    """
    tuned = service("Greeter", "SERVICE", {"name": "greet"}, inactivityTimeout=61_000)
    await bench.register("http://both/", tuned, use_http_11=True)
    (both,) = (await bench.call("GET", "/deployments")).json["deployments"]
    assert (both["protocol_type"], both["http_version"]) == ("BidiStream", "HTTP/1.1")
    assert (await bench.call("GET", "/services/Greeter")).json["inactivity_timeout"] == "1m 1s"
    gone = await bench.call("DELETE", f"/deployments/{both['id']}?force=true")
    assert gone.status == 202
    bench.endpoints.manifests[URI] = manifest(tuned, protocolMode="REQUEST_RESPONSE")
    await bench.post("/deployments", uri=URI, use_http_11=True)
    assert bench.endpoints.asked[0][0].http_version is HttpVersion.HTTP_1_1
    (listed,) = (await bench.call("GET", "/deployments")).json["deployments"]
    assert (listed["protocol_type"], listed["http_version"]) == ("RequestResponse", "HTTP/1.1")
    shown = (await bench.call("GET", "/services/Greeter")).json
    assert shown["inactivity_timeout"] == "0s"
    assert shown["info"][0]["code"] == "RT0021" and "1m 1s" in shown["info"][0]["message"]


async def test_functions_on_aws_lambda(bench: Bench) -> None:
    """Goal: what Restate 1.7.12 stores and shows of them; 200 and the same id when it is known."""
    bench.endpoints.manifests[ARN] = manifest(GREETER, lambdaCompression="zstd")
    reply = await bench.post("/deployments", arn=ARN, assume_role_arn=ROLE, use_http_11=False)
    assert reply.status == 201
    ((address, head),) = bench.endpoints.asked
    assert (address.uri, address.assume_role_arn) == (ARN, ROLE)
    assert (head.method, head.path) == ("GET", "/discover")
    shown = (await bench.call("GET", f"/deployments/{reply.json['id']}")).json
    handler = shown.pop("services")[0]
    assert handler["inactivity_timeout"] == "0s"
    assert shown == {
        "type": "lambda",
        "id": reply.json["id"],
        "arn": ARN,
        "assume_role_arn": ROLE,
        "compression": "Zstd",
        "created_at": "2026-11-23T06:42:27.571000000Z",
        "min_protocol_version": 5,
        "max_protocol_version": 7,
        "sdk_version": "sdk/1",
    }
    again = await bench.post("/deployments", arn=ARN)
    assert (again.status, again.json["id"]) == (200, reply.json["id"])


async def test_update_of_a_function(bench: Bench) -> None:
    """Goal: as on Restate 1.7.12: a role stays until there is another, or another ARN; functions
    become addresses and back. How: a row of changes.
    """
    other = ARN.removesuffix("1") + "2"
    for address in (ARN, other, URI):
        bench.endpoints.manifests[address] = manifest(GREETER)
    deployment = (await bench.post("/deployments", arn=ARN, assume_role_arn=ROLE)).json["id"]
    path = f"/deployments/{deployment}"

    async def changed(**change: Any) -> tuple[str | None, str | None, str | None]:
        shown = (await bench.patch(path, **change)).json
        return shown.get("arn"), shown.get("assume_role_arn"), shown.get("uri")

    assert await changed(additional_headers={"x-a": "1"}) == (ARN, ROLE, None)
    assert await changed(assume_role_arn=f"{ROLE}2") == (ARN, f"{ROLE}2", None)
    assert await changed(arn=other) == (other, None, None)
    assert await changed(arn=other, assume_role_arn=ROLE) == (other, ROLE, None)
    assert await changed(uri=URI) == (None, None, URI)
    assert (await bench.call("GET", path)).json["http_version"] == "HTTP/2.0"
    assert await changed(assume_role_arn=ROLE) == (None, None, URI)
    (await bench.patch(path, arn="arn:x")).refused(400)
    assert await changed(arn=ARN) == (ARN, None, None)


async def test_dry_run_registers_nothing(bench: Bench) -> None:
    """Goal: the answer of a registration, and nothing stored."""
    await bench.register(URI, GREETER, dry_run=True)
    assert bench.store.values == {} and bench.cache.schema.value.deployments == {}


@pytest.mark.parametrize(
    ("cause", "code"),
    [(FailureCause.NAME, "META0003"), (FailureCause.PROTOCOL, "META0014")],
)
async def test_deployment_that_cannot_be_reached(
    bench: Bench, cause: FailureCause, code: str
) -> None:
    """Goal: the address and the reason, with the code of the reference."""
    bench.endpoints.failure = cause
    message = (await bench.post("/deployments", uri=URI)).refused(500, code)
    assert URI in message
    assert ("discovery with --use-http1.1" in message) is (code == "META0014")
    old = await bench.post("/deployments", uri=URI, use_http_11=True)
    message = old.refused(500, "META0003")
    assert ("without --use-http1.1" in message) is (cause is FailureCause.PROTOCOL)


@simulated()
async def test_deployment_that_is_about_to_start(loop: SimLoop) -> None:
    """Goal: discovery retries for two seconds. How: connections are refused and closed at first;
    then always, on a virtual clock.
    """
    bench = Bench()
    bench.endpoints.manifests[URI] = manifest(GREETER)
    bench.endpoints.losses = [FailureCause.REFUSED, FailureCause.CLOSED]
    assert (await bench.post("/deployments", uri=URI)).status == 201
    assert len(bench.endpoints.asked) == 3
    started = loop.time()
    (await bench.post("/deployments", uri="http://no-host/")).refused(500, "META0003")
    assert 1.5 < loop.time() - started < 2.5


@pytest.mark.parametrize(
    ("wanted", "losses"),
    [
        ({"uri": URI}, [503, 502, FailureCause.RESET, 500, 504]),
        ({"uri": URI}, [408, 429]),
        ({"arn": ARN}, [FailureCause.BUSY] * 8),
    ],
)
@simulated()
async def test_proxies_and_functions_that_are_not_ready(
    wanted: dict[str, Any], losses: list[FailureCause | int]
) -> None:
    """Goal: a deployment right after its rollout can be registered, and functions get longer.
    How: answers that pass by themselves, on a virtual clock; then one that does not pass.
    """
    bench = Bench()
    (place,) = wanted.values()
    bench.endpoints.manifests[place] = manifest(GREETER)
    bench.endpoints.losses = [*losses]
    assert (await bench.post("/deployments", **wanted)).status == 201
    assert len(bench.endpoints.asked) == len(losses) + 1
    bench.endpoints.status = 503
    reply = await bench.post("/deployments", **wanted, force=True)
    assert "503" in reply.refused(500, "META0003")


async def test_registering_again_says_what_differs(bench: Bench) -> None:
    """Goal: 200 and no change without `force`, whether the code is the same, changed or down."""
    known = await bench.register(URI, GREETER, COUNTER)
    same = (await bench.post("/deployments", uri=URI)).json
    assert same["message"].startswith("nothing has changed") and "differences" not in same
    grown = {**GREETER, "handlers": [*GREETER["handlers"], {"name": "wave"}]}
    bench.endpoints.manifests[URI] = manifest(grown, SIGNUP)
    changed = await bench.post("/deployments", uri=URI)
    assert changed.status == 200 and '"force": true' in changed.json["message"]
    assert changed.json["differences"] == [
        "service Signup is new", "service Counter is gone", "handler Greeter/wave is new",
    ]  # fmt: skip
    del bench.endpoints.manifests[URI]
    down = await bench.post("/deployments", uri=URI)
    assert down.status == 200 and "not compared" in down.json["message"]
    assert down.json["id"] == known and bench.cache.schema.value.version == 1


async def test_registering_again_is_logged(bench: Bench) -> None:
    """Goal: changed code is a warning that names the difference. A dry run logs nothing."""
    known = await bench.register(URI, GREETER)
    with capture_logs() as lines:
        await bench.post("/deployments", uri=URI)
        bench.endpoints.manifests[URI] = manifest(GREETER, SIGNUP)
        await bench.post("/deployments", uri=URI, dry_run=True)
        await bench.post("/deployments", uri=URI)
    same, changed = (line for line in lines if line["event"] == "deployment is unchanged")
    assert (same["log_level"], changed["log_level"]) == ("info", "warning")
    assert (changed["deployment"], changed["uri"]) == (known, URI)
    assert 'service Signup is new. Register it with "force": true' in changed["reason"]


@pytest.mark.slow
async def test_full_registry(bench: Bench) -> None:
    """Goal: a limit that waiting does not change is named, with the way out. How: four services
    with descriptions of a quarter of the room; the last fits in the place of the first.
    """
    uris = [f"http://service-{number}/" for number in range(4)]
    for uri in uris:
        described = service(f"S{uri[-2]}", documentation="x" * (VALUE_BYTES_MAX // 4))
        bench.endpoints.manifests[uri] = manifest(described)
    first, *_ = [(await bench.post("/deployments", uri=uri)).json["id"] for uri in uris[:3]]
    reply = await bench.post("/deployments", uri=uris[3])
    assert re.search(r"full.*Remove deployments", reply.refused(507))
    assert (await bench.call("DELETE", f"/deployments/{first}?force=true")).status == 202
    assert (await bench.post("/deployments", uri=uris[3])).status == 201


async def test_manifest_that_is_too_large(bench: Bench) -> None:
    """Goal: the refusal names the limit and the remedy. How: one long description."""
    bench.endpoints.manifests[URI] = manifest(service("S", documentation="x" * MANIFEST_BYTES_MAX))
    reply = await bench.post("/deployments", uri=URI)
    assert re.search(
        f"{MANIFEST_BYTES_MAX} bytes.*several deployments", reply.refused(500, "META0003")
    )


async def test_deployment_that_is_none(bench: Bench) -> None:
    """Goal: some other server, and an SDK whose answer makes no sense."""
    bench.endpoints.manifests[URI] = manifest(service("a b"))
    assert "manifest" in (await bench.post("/deployments", uri=URI)).refused(500, "META0013")
    bench.endpoints.status = 404
    assert "404" in (await bench.post("/deployments", uri=URI)).refused(500, "META0003")


async def test_refusals_of_the_registry(bench: Bench) -> None:
    """Goal: status and code of each kind."""
    await bench.register(URI, GREETER)
    bench.endpoints.manifests["http://b/"] = manifest(service("Greeter", "VIRTUAL_OBJECT"))
    (await bench.post("/deployments", uri="http://b/")).refused(409, "META0006")
    assert (await bench.post("/deployments", uri="http://b/", breaking=True)).status == 201
    bench.endpoints.manifests["http://c/"] = manifest(service("restate"))
    (await bench.post("/deployments", uri="http://c/")).refused(400, "META0005")
    bench.endpoints.manifests["http://d/"] = manifest(GREETER, minProtocolVersion=8,
                                                      maxProtocolVersion=9)  # fmt: skip
    (await bench.post("/deployments", uri="http://d/")).refused(500, "META0012")


@pytest.mark.parametrize(
    ("content", "status"),
    [
        ({}, 422),
        ({"nothing": 1}, 422),
        ({"uri": 1}, 422),
        ({"uri": "nope"}, 400),
        ({"uri": "ftp://x/"}, 400),
        ({"uri": "http://x/a b"}, 400),
        ({"uri": "http://x:port/"}, 400),
        ({"uri": "http://[x/"}, 400),
        ({"uri": "http://x/" + "y" * 5000}, 400),
        ({"uri": URI, "additional_headers": {"a b": "c"}}, 422),
        ({"uri": URI, "additional_headers": {"a": "b\r\nc: d"}}, 422),
        ({"uri": URI, "additional_headers": {"a": "ü"}}, 422),
        ({"uri": URI, "additional_headers": {"Connection": "close"}}, 422),
        ({"uri": URI, "additional_headers": {"te": "gzip"}}, 422),
        ({"uri": URI, "auth": {"GoogleIdToken": {}}}, 501),
        ({"uri": URI, "auth": "nonsense"}, 501),
        ({"uri": URI, "latest": False}, 501),
        ({"arn": ARN, "latest": False, "dry_run": True}, 501),
        ({"uri": URI, "latest": True, "version_id": "v2"}, 501),
        ({"arn": ARN.removesuffix(":1")}, 400),
        ({"arn": ARN, "assume_role_arn": "admin"}, 400),
    ],
)
async def test_registrations_that_make_no_sense(
    bench: Bench, content: dict[str, Any], status: int
) -> None:
    """Goal: refused with a reason before anything is asked. How: table."""
    assert (await bench.post("/deployments", **content)).refused(status)
    assert bench.endpoints.asked == []


@pytest.mark.parametrize(
    ("uri", "kept"),
    [
        ("http://Host/Path?code=KEY", "http://host/Path?code=KEY"),
        ("http://host/a#part", "http://host/a"),
        ("http://Me:Secret@HOST", "http://Me:Secret@host/"),
        (" http://host/ü?ü ", "http://host/%C3%BC?%C3%BC"),
    ],
)
async def test_addresses_that_are_taken(bench: Bench, uri: str, kept: str) -> None:
    """Goal: an address may hold keys. How: table; check the URI that discovery requests."""
    bench.endpoints.manifests[kept] = manifest(GREETER)
    assert (await bench.post("/deployments", uri=uri)).status == 201
    assert [address.uri for address, _ in bench.endpoints.asked] == [kept]


@pytest.mark.parametrize(
    ("given", "sent", "more"),
    [
        ({"X-Team": " Zahlungen\t"}, ("x-team", "Zahlungen"), {}),
        ({"te": "trailers"}, ("te", "trailers"), {}),
        ({"Connection": "close"}, ("connection", "close"), {"use_http_11": True}),
        ({"accept": "text/x"}, ("accept", "text/x"), {}),
        ({"x-token": "t" * 20_000}, ("x-token", "t" * 20_000), {}),
    ],
)
async def test_headers_that_are_taken(
    bench: Bench, given: dict[str, str], sent: tuple[str, str], more: dict[str, Any]
) -> None:
    """Goal: headers go out as HTTP has them, beside those of the protocol. How: table."""
    bench.endpoints.manifests[URI] = manifest(GREETER)
    reply = await bench.post("/deployments", uri=URI, additional_headers=given, **more)
    assert reply.status == 201
    ((_, head),) = bench.endpoints.asked
    assert head.headers == (("accept", ACCEPT), sent)


async def test_removal(bench: Bench) -> None:
    """Goal: only forced; then its services fall back, and are gone with the last one."""
    first = await bench.register(URI, GREETER)
    second = await bench.register("http://b/", GREETER)
    assert "force" in (await bench.call("DELETE", f"/deployments/{second}")).refused(501)
    assert (await bench.call("DELETE", f"/deployments/{second}?force=true")).status == 202
    assert (await bench.call("GET", "/services/Greeter")).json["deployment_id"] == first
    (await bench.call("DELETE", f"/deployments/{second}?force=true")).refused(404)
    (await bench.call("DELETE", f"/deployments/{second}?force=x")).refused(400)
    assert (await bench.call("DELETE", f"/deployments/{first}?force=true")).status == 202
    (await bench.call("GET", "/services/Greeter")).refused(404)
    assert (await bench.call("GET", "/services")).json == {"services": []}


async def test_update_of_a_deployment(bench: Bench) -> None:
    """Goal: another address and other headers under the same id; refused when calls could not go
    on there.
    """
    deployment = await bench.register(URI, GREETER, additional_headers={"x-a": "1"})
    path = f"/deployments/{deployment}"
    bench.endpoints.manifests["http://b/"] = manifest(GREETER)
    reply = await bench.patch(path, uri="http://b", additional_headers={"x-b": "2"})
    assert reply.status == 200
    assert (reply.json["uri"], reply.json["additional_headers"]) == ("http://b/", {"x-b": "2"})
    bench.endpoints.manifests["http://c/"] = manifest(COUNTER)
    assert "overwrite" in (await bench.patch(path, uri="http://c/")).refused(409, "META0016")
    (await bench.patch(path, auth={"GoogleIdToken": {}})).refused(501)
    dry = await bench.patch(path, uri="http://c/", overwrite=True, dry_run=True)
    assert dry.json["services"][0]["name"] == "Counter"
    assert (await bench.call("GET", path)).json["uri"] == "http://b/"
    assert (await bench.patch(path, uri="http://c/", overwrite=True)).status == 200
    assert (await bench.call("GET", path)).json["services"][0]["name"] == "Counter"
    (await bench.patch(f"/deployments/{UNKNOWN}", uri="http://b/")).refused(404)


@pytest.mark.parametrize(
    ("path", "status"),
    [
        (f"/deployments/{UNKNOWN}", 404),
        ("/deployments/xx", 400),
        ("/services/Nope", 404),
        ("/services/Nope/handlers", 404),
        ("/services/Nope/openapi", 404),
        ("/services/Greeter/handlers/nope", 404),
        ("/services/Nope/handlers/nope", 404),
    ],
)
async def test_what_is_not_there(bench: Bench, path: str, status: int) -> None:
    """Goal: 404 with the name, 400 for what is no id. How: table."""
    await bench.register(URI, GREETER)
    assert (await bench.call("GET", path)).refused(status)


async def test_options_of_a_service(bench: Bench) -> None:
    """Goal: readable, changeable, in effect; units as people write them."""
    await bench.register(URI, GREETER, SIGNUP)
    changed = await bench.patch(
        "/services/Greeter", public=False, inactivity_timeout="50ms", idempotency_retention="PT2H"
    )
    assert changed.status == 200
    shown = (await bench.call("GET", "/services/Greeter")).json
    assert shown == changed.json
    assert (shown["inactivity_timeout"], shown["idempotency_retention"]) == ("50ms", "2h")
    assert shown["public"] is False and shown["handlers"][0]["public"] is False
    workflow = await bench.patch("/services/Signup", workflow_completion_retention="5m")
    assert workflow.json["workflow_completion_retention"] == "5m"
    assert "workflow_completion_retention" not in workflow.json["handlers"][0]
    unsupported = await bench.patch("/services/Greeter", workflow_completion_retention="5m")
    unsupported.refused(400)
    (await bench.patch("/services/Nope", public=True)).refused(404)
    before = (await bench.call("GET", "/services/Greeter")).json
    for wrong in ({"public": 1}, {"abort_timeout": "soon"}, {"abort_timeout": 3}):
        (await bench.patch("/services/Greeter", journal_retention="1h", **wrong)).refused(422)
    assert (await bench.patch("/services/Greeter")).json == before
    zero = await bench.patch("/services/Greeter", abort_timeout="0")
    assert zero.json["abort_timeout"] == "0s"


async def test_openapi_of_a_service(bench: Bench) -> None:
    """Goal: the paths that a client can call, with schemas that are there."""
    await bench.register(URI, COUNTER, SIGNUP)
    document = (await bench.call("GET", "/services/Counter/openapi")).json
    assert document["openapi"].startswith("3.")
    assert document["servers"][0]["url"] == "http://ingress:8080/"
    target = "Counter/{key}/add"
    assert {
        f"/restate/call/{target}",
        f"/restate/send/{target}",
        f"/restate/invocation/{target}/{{idempotencyKey}}/attach",
        f"/restate/invocation/{target}/{{idempotencyKey}}/output",
    } <= set(document["paths"])
    call = document["paths"][f"/restate/call/{target}"]["post"]
    assert call["requestBody"]["content"]["application/json"]["schema"]
    assert document["components"]["schemas"]["addRequest"] == {"type": "integer"}
    for reference in references(document):
        kind, name = reference.removeprefix("#/components/").split("/")
        assert name in document["components"][kind], reference
    workflow = (await bench.call("GET", "/services/Signup/openapi")).json
    assert "/restate/workflow/Signup/{key}/attach" in workflow["paths"]


def references(document: Any) -> list[str]:
    text = json.dumps(document)
    return [part.split('"')[0] for part in text.split('"$ref": "')[1:]]


async def test_registry_that_cannot_be_read_is_left_alone(bench: Bench) -> None:
    """Goal: what another server registered is not destroyed. How: one of another kind."""
    deployment = await bench.register(URI, GREETER)
    stored = bench.store.values["schema_registry"]
    foreign = json.loads(stored.data[1:])
    foreign["deployments_v2"][0]["ty"] = {"Carrier": {"pigeon": "coo"}}
    blob = stored.data[:1] + json.dumps(foreign).encode()
    bench.store.values["schema_registry"] = VersionedValue(stored.version, blob)
    message = (await bench.post("/deployments", uri=URI, force=True)).refused(500)
    assert "cannot be read" in message and deployment in message
    assert bench.store.values["schema_registry"].data == blob


async def test_store_that_does_not_answer(bench: Bench) -> None:
    """Goal: 503, so that the client tries again."""
    bench.endpoints.manifests[URI] = manifest(GREETER)
    bench.store.available = False
    assert "try again" in (await bench.post("/deployments", uri=URI)).refused(503)


async def test_bulk_delete(bench: Bench) -> None:
    """Goal: one change removes what exists, and a bad request removes nothing."""
    path = "/deployments/bulk-delete"
    first, second, kept = [await bench.register(f"http://{host}/", GREETER) for host in "abc"]
    before = bench.cache.schema.value.version
    (await bench.post(path, deployment_ids=[first])).refused(501)
    for ids in ([first, "nonsense"], [first] * 1001, None):
        (await bench.post(path, deployment_ids=ids, force=True)).refused(400)
    assert (await bench.post(path, deployment_ids=[])).json == {"succeeded": [], "failed": []}
    reported = (
        await bench.post(path, deployment_ids=[second, UNKNOWN, first, first], force=True)
    ).json
    assert reported["succeeded"] == [second, first]
    assert [failed["deployment_id"] for failed in reported["failed"]] == [UNKNOWN]
    schema = bench.cache.schema.value
    assert (list(schema.deployments), schema.version) == ([kept], before + 1)


async def test_no_view_shows_a_duration_that_restates_command_rejects(bench: Bench) -> None:
    """Goal: one duration "for ever" does not break the list of all services. How: set each duration
    of a workflow and of its handlers to the largest number, and read each view.
    """
    names = ("inactivityTimeout", "abortTimeout", "journalRetention", "retryPolicyMaxInterval")
    for_ever = dict.fromkeys((*names, "retryPolicyInitialInterval"), (1 << 63) - 1)
    run = {"name": "run", "ty": "WORKFLOW", "workflowCompletionRetention": 1 << 62, **for_ever}
    status = {"name": "status", "ty": "SHARED", "idempotencyRetention": 1 << 62, **for_ever}
    bench.endpoints.manifests[URI] = manifest(service("W", "WORKFLOW", run, status) | for_ever)
    replies = [await bench.post("/deployments", uri=URI)]
    replies.append(await bench.patch("/services/W", idempotency_retention="104249991d"))
    paths = ("/services", "/services/W/handlers", f"/deployments/{replies[0].json['id']}")
    replies += [await bench.call("GET", path) for path in paths]
    for reply in replies:
        assert max(map(int, re.findall(r'"(\d+)d', json.dumps(reply.json)))) == 2_932_896
