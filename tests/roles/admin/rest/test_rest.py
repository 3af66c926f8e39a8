"""The admin API: common answers, versions of the API, the state of keys, what is not supported."""

from __future__ import annotations

import json
from dataclasses import replace
from typing import Any

import pytest

from restate_node.cluster.partition_client import LeaderTimeout, OutcomeUnknown
from restate_node.roles.admin.rest.json_bodies import BODY_BYTES_MAX
from restate_node.types.cluster.metadata import MetadataKind
from restate_node.types.nodes import MetadataServerState
from tests.roles.admin.admin_world import member, members
from tests.roles.admin.rest.rest_world import Bench, service

BOX = service("Box", "VIRTUAL_OBJECT")
STATE = "/services/Box/state"


@pytest.fixture
def bench() -> Bench:
    return Bench()


def state(**fields: Any) -> bytes:
    return json.dumps({"object_key": "k", "new_state": {}, **fields}).encode()


@pytest.mark.parametrize("prefix", ["", "/v2", "/v3", "/v4", "/v5"])
async def test_health_and_version(bench: Bench, prefix: str) -> None:
    """Goal: what load balancers and the CLI ask first, with and without the API's version."""
    assert (await bench.call("GET", f"{prefix}/health")).status == 200
    reported = (await bench.call("GET", f"{prefix}/version")).json
    assert (reported["version"], reported["ingress_endpoint"]) == ("1.7.12", "http://ingress:8080/")
    assert reported["restate_node_version"] == "1.2.3"
    assert reported["features"] == {"protocol_v7": True}
    assert (reported["min_admin_api_version"], reported["max_admin_api_version"]) == (2, 5)


async def test_a_full_disk_is_reported(bench: Bench) -> None:
    """Goal: load balancers see it, and operators can still make room. How: two pages without it."""
    bench.no_room = "the disk is full"
    assert (await bench.call("GET", "/health")).refused(503) == "the disk is full"
    assert (await bench.call("GET", "/services")).status == 200


@pytest.mark.parametrize(
    ("method", "path", "status"),
    [
        ("GET", "/nope", 404),
        ("GET", "/", 404),
        ("GET", "/v3", 404),
        ("GET", "/v3/nope", 404),
        ("GET", "/v33/health", 404),
        ("POST", "/services/a/b/state", 404),
        ("GET", STATE, 405),
        ("POST", "/health", 405),
    ],
)
async def test_unknown_routes_have_no_body(
    bench: Bench, method: str, path: str, status: int
) -> None:
    """Goal: as captured: a status and nothing else."""
    reply = await bench.call(method, path)
    assert (reply.status, reply.body) == (status, b"")


async def test_a_refused_method_names_the_others(bench: Bench) -> None:
    """Goal: `allow` is complete, though each method has a handler of its own."""
    reply = await bench.call("PUT", "/deployments")
    assert reply.status == 405
    assert set(reply.headers["allow"].split(", ")) == {"GET", "HEAD", "POST"}


@pytest.mark.parametrize("version", [1, 6])
async def test_other_versions_of_the_api(bench: Bench, version: int) -> None:
    """Goal: a tool that is too old or too new gets an error with the supported versions."""
    reply = await bench.call("GET", f"/v{version}/health")
    assert reply.status == (400 if version == 1 else 404) and b"between V2 and V5" in reply.body


async def test_pages_of_others_change_nothing(bench: Bench) -> None:
    """Goal: a page that a user visits has no effect, in any version of the API. How: as a browser
    sends it from a foreign page and from a page of this node.
    """
    for path in ("/deployments", "/v3/deployments"):
        foreign = await bench.call("POST", path, b"{}", origin="http://evil.test", host="localhost")
        assert foreign.status == 403 and "admin.allowed-hosts" in foreign.json["message"]
        own = await bench.call("POST", path, b"{}", origin="http://localhost", host="localhost")
        assert own.status == 422


async def test_cluster_health(bench: Bench) -> None:
    """Goal: the nodes of the metadata cluster; 503 before there is one."""
    (await bench.call("GET", "/cluster-health")).refused(503)
    standby = member(2)
    voting = replace(member(1), metadata_server_state=MetadataServerState.MEMBER)
    bench.cache.install(MetadataKind.NODES_CONFIGURATION, members(voting, standby))
    reported = (await bench.call("GET", "/cluster-health")).json
    assert reported == {"cluster_name": "test", "metadata_cluster_health": {"members": [1]}}


async def test_kafka_paths_name_the_command(bench: Bench) -> None:
    """Goal: the lists are empty, and all other requests say what to run instead."""
    assert (await bench.call("GET", "/subscriptions")).json == {"subscriptions": []}
    assert (await bench.call("GET", "/kafka-clusters")).json == {"clusters": []}
    requests = [("PATCH", "/kafka-clusters/x")]
    for path in ("/subscriptions", "/kafka-clusters"):
        requests += [("POST", path), ("GET", f"{path}/x"), ("DELETE", f"{path}/x")]
    for method, path in requests:
        assert "restate-ingest --brokers" in (await bench.call(method, path)).refused(501)


async def test_state_is_patched(bench: Bench) -> None:
    """Goal: numbers become bytes, texts do; pieces are put together."""
    await bench.register("http://a/", BOX)
    values = {"v": [104, 105], "empty": [], "text": "\u00e4"}
    body = state(new_state=values, version="abc")
    assert (await bench.call("POST", STATE, body[:7], body[7:])).status == 202
    assert bench.patches.patches == [
        ("Box", "k", {"v": b"hi", "empty": b"", "text": b"\xc3\xa4"}, "abc")
    ]


@pytest.mark.parametrize(
    ("name", "status"), [("Nope", 404), ("Plain", 400)], ids=["unknown", "without keys"]
)
async def test_state_of_what_has_none(bench: Bench, name: str, status: int) -> None:
    """Goal: only registered services with keys have state."""
    await bench.register("http://a/", service("Plain"))
    body = state(new_state={"v": [1]})
    assert name in (await bench.call("POST", f"/services/{name}/state", body)).refused(status)
    assert bench.patches.patches == []


async def test_state_of_nobody_can_be_cleared(bench: Bench) -> None:
    """Goal: the leftover state of a service can be cleared, as on Restate's own server. The service
    need not exist when the request sets nothing."""
    cleared = await bench.call("POST", "/services/Nope/state", state(new_state={}))
    assert cleared.status == 202
    assert bench.patches.patches == [("Nope", "k", {}, None)]


@pytest.mark.parametrize(
    ("body", "status"),
    [
        (b"", 400),
        (b"{", 400),
        (b"[]", 422),
        (b'{"object_key": "k"}', 422),
        (b'{"object_key": 1, "new_state": {}}', 422),
        (state(new_state={"v": [256]}), 422),
        (state(new_state={"v": [-1]}), 422),
        (state(new_state={"v": 1}), 422),
        (state(version=3), 422),
        (state(scope="*"), 400),
        (b'{"object_key": "\xff", "new_state": {}}', 400),
    ],
)
async def test_bad_bodies_are_refused_with_a_message(
    bench: Bench, body: bytes, status: int
) -> None:
    """Goal: 400 or 422, the reason, and nothing patched. How: table."""
    await bench.register("http://a/", BOX)
    (await bench.call("POST", STATE, body)).refused(status)
    assert bench.patches.patches == []


async def test_body_is_bounded(bench: Bench) -> None:
    """Goal: reading stops at the limit. How: a body of three pieces, over it with the second."""
    half = b" " * (BODY_BYTES_MAX // 2 + 1)
    assert "larger" in (await bench.call("POST", STATE, half, half, half)).refused(413)


async def test_body_must_be_declared_as_json(bench: Bench) -> None:
    """Goal: the API refuses bodies that a browser sends cross-site without a preflight."""
    for content_type in ("text/plain", "application/x-www-form-urlencoded", ""):
        reply = await bench.call("POST", "/deployments", b"{}", content_type=content_type)
        assert "application/json" in reply.refused(415)


@pytest.mark.parametrize("error", [LeaderTimeout("no leader"), OutcomeUnknown("no answer")])
async def test_no_leader_in_time_is_unavailable(bench: Bench, error: Exception) -> None:
    """Goal: 503 with the reason, so that clients try again."""
    await bench.register("http://a/", BOX)
    bench.patches.error = error
    text = (await bench.call("POST", STATE, state())).refused(503)
    assert str(error) in text and ("nothing was written" in text) == (type(error) is LeaderTimeout)


async def test_the_encoding_of_json(bench: Bench) -> None:
    """Goal: a byte-order mark is read, another encoding named. How: 422 means that it was read."""
    reply = await bench.call("POST", "/deployments", '["ä"]'.encode("utf-8-sig"))
    assert "not what is expected" in reply.refused(422)
    for encoding in ("utf-16", "latin-1"):
        reply = await bench.call("POST", "/deployments", '["ä"]'.encode(encoding))
        assert "save it as UTF-8" in reply.refused(400)
