"""Scopes and limit keys in requests of clients."""

from __future__ import annotations

import json

import pytest

from tests.roles.http_ingress.ingress_world import Bench, ingress_world, refused

GREET = "/restate/scope/s/call/Greeter/greet"


@pytest.mark.parametrize(
    ("query", "headers", "limit_key"),
    [
        ("", {}, None),
        ("?limit-key=", {}, None),
        ("?limit-key=a%2Fb", {}, "a/b"),
        ("?limit-key=a", {"x-restate-limit-key": "c/"}, "c"),
    ],
)
def test_a_call_carries_both(query: str, headers: dict[str, str], limit_key: str | None) -> None:
    """Goal: the header wins over the query. How: look at what the leader receives."""

    async def scenario(bench: Bench) -> None:
        await bench.request("POST", GREET + query, b"1", headers=headers)
        [(_, request)] = bench.submitted
        assert (request.invocation.target.scope, request.invocation.limit_key) == ("s", limit_key)

    ingress_world(scenario)


@pytest.mark.parametrize(
    ("path", "reason"),
    [
        ("/restate/scope//call/Greeter/greet", "bad scope value"),
        ("/restate/scope/a%2Fb/send/Greeter/greet", "bad scope value"),
        (GREET + "?limit-key=a/b/c", "invalid limit-key"),
        ("/Greeter/greet?limit-key=a", "requires a scope"),
        (GREET + "?delay=1s", "needs a send"),
    ],
)
def test_bad_requests(path: str, reason: str) -> None:
    """Goal: 400 with the reason, and nothing runs. How: table."""

    async def scenario(bench: Bench) -> None:
        assert reason in refused(await bench.request("POST", path, b"1"), 400)
        assert not bench.submitted

    ingress_world(scenario)


def test_a_target_needs_its_scope() -> None:
    """Goal: a body names the invocation of one scope. How: call, and look up in three."""

    async def scenario(bench: Bench) -> None:
        called = await bench.request("POST", GREET, b"1", headers={"idempotency-key": "k"})
        target = {"target": "idempotentInvocation", "service": "Greeter", "handler": "greet"}
        for scope in ("s", "other", None):
            body = json.dumps({**target, "idempotencyKey": "k", "scope": scope}).encode()
            found = await bench.request("POST", "/restate/lookup", body)
            assert (found.json["invocationId"] == called.headers["x-restate-id"]) == (scope == "s")

    ingress_world(scenario)
