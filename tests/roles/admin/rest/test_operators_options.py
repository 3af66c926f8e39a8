"""The admin API under an operator's caps and routing headers."""

from __future__ import annotations

from typing import Any

import pytest

from restate_node.roles.admin.replay.replayer import Replayer
from restate_node.types.execution.schema import HandlerDefaults
from restate_node.types.options.node import NodeOptions
from restate_node.types.options.retry import InvocationRetryOptions
from tests.roles.admin.rest.rest_world import Bench, manifest, service

URI = "http://host:9080/"
TEN_DAYS_MS = 864_000_000
SHOP = service(
    "Shop",
    "SERVICE",
    {"name": "plain"},
    {"name": "greedy", "journalRetention": 2 * TEN_DAYS_MS, "retryPolicyMaxAttempts": 9},
    {"name": "modest", "idempotencyRetention": 5000, "retryPolicyMaxAttempts": 2},
    journalRetention=TEN_DAYS_MS,
    retryPolicyMaxAttempts=500,
)
FLOW = service("Flow", "WORKFLOW", {"name": "run", "workflowCompletionRetention": TEN_DAYS_MS})
CAPPED = NodeOptions(
    journal_retention_ms_max=60_000,
    idempotency_retention_ms_max=120_000,
    workflow_completion_retention_ms_max=180_000,
    retry_attempts_max=3,
    default_retry_policy=InvocationRetryOptions(attempts_max=None),
)


async def shown(bench: Bench, path: str) -> tuple[Any, ...]:
    """The three retentions, the attempts, and the number of notes."""
    view = (await bench.call("GET", f"/services/{path}")).json
    kept = (view.get(f"{name}_retention") for name in ("journal", "idempotency"))
    attempts, notes = view["retry_policy"].get("max_attempts"), view.get("info", [])
    assert {note["code"] for note in notes} <= {"RT0022"}
    return *kept, view.get("workflow_completion_retention"), attempts, len(notes)


async def capped_bench() -> Bench:
    bench = Bench()
    bench.defaults.set(HandlerDefaults.of(CAPPED))
    await bench.register(URI, SHOP, FLOW)
    return bench


@pytest.mark.parametrize(
    ("path", "expected"),
    [
        ("Shop", ("1m", "2m", None, 3, 3)),
        ("Shop/handlers/plain", (None, None, None, None, 0)),
        ("Shop/handlers/greedy", ("1m", None, None, 3, 2)),
        ("Shop/handlers/modest", (None, "5s", None, 2, 0)),
        ("Flow", ("1m", "2m", "3m", None, 3)),  # Its default policy is unlimited.
    ],
)
async def test_views_show_the_value_in_effect(path: str, expected: tuple[Any, ...]) -> None:
    """Goal: caps hold for services, handlers and defaults. How: values above and below them."""
    assert await shown(await capped_bench(), path) == expected


async def test_a_lifted_cap_gives_the_own_value_back() -> None:
    """Goal: the registry stores no cap. How: register and change under caps, then lift them."""
    bench = await capped_bench()
    changed = (await bench.patch("/services/Shop", idempotency_retention="5h")).json
    assert changed["idempotency_retention"] == "2m"
    assert changed["info"][0]["message"] == (
        "The node's option max-idempotency-retention lowers idempotency_retention, "
        "which would be 5h."
    )
    bench.defaults.set(HandlerDefaults())
    assert await shown(bench, "Shop") == ("10d", "5h", None, 500, 0)
    assert await shown(bench, "Flow") == ("1d", "1d", "10d", 70, 0)


async def register(bench: Bench, headers: dict[str, str], **options: Any) -> tuple[int, str]:
    bench.endpoints.manifests[URI] = manifest(SHOP)
    reply = await bench.post("/deployments", uri=URI, additional_headers=headers, **options)
    return reply.status, reply.json["id"]


@pytest.mark.parametrize("force", [False, True])
@pytest.mark.parametrize(
    ("headers", "is_same"),
    [
        ({"x-version": "a"}, True),
        ({"X-Version": "a", "other": "1"}, True),
        ({"x-version": "A"}, False),
        ({"x-version": ""}, False),
        ({"x-version": "a", "x-zone": "1"}, False),
        ({}, False),
    ],
)
async def test_routing_headers_tell_deployments_apart(headers, is_same, force) -> None:
    """Goal: as Restate 1.8.1 answers. How: register an address again, with these headers."""
    bench = Bench(routing_headers=("X-Version", "x-zone"))
    _, first = await register(bench, {"x-version": "a"})
    _, newer = await register(bench, {"x-version": "b"})
    status, found = await register(bench, headers, force=force)
    assert (status, found == first) == ((200, True) if is_same else (201, False))
    assert len({first, newer, found}) == len(bench.cache.schema.value.deployments) == 3 - is_same


async def test_without_the_option_headers_do_not_count() -> None:
    """Goal: no default has changed. How: two values of a header at one address."""
    bench = Bench()
    _, first = await register(bench, {"x-version": "a"})
    assert await register(bench, {"x-version": "b"}) == (200, first)


async def test_a_replay_check_tells_routes_apart() -> None:
    """Goal: new code replaces only the deployment on its route. How: one address, two versions."""
    bench = Bench(routing_headers=("x-version",))
    ids = [(await register(bench, {"x-version": version}))[1] for version in "ab"]
    first, second = map(bench.cache.schema.value.deployment, ids)
    replayer = Replayer(bench.endpoints, None, routing_headers=("x-version",))
    assert replayer.replaces(first, first) and not replayer.replaces(second, first)
    assert Replayer(bench.endpoints, None).replaces(second, first)
