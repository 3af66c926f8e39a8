"""`/openapi` against the answers of a real node. `rest_world.Bench` checks those of other tests."""

from __future__ import annotations

import asyncio
import json
from http.client import HTTPConnection
from typing import Any
from urllib.parse import urlsplit

import pytest
from jsonschema import ValidationError
from openapi_spec_validator import validate

from restate_node.testing import Cluster, cluster
from tests.roles.admin.rest.described import check_exchange
from tests.roles.admin.rest.rest_world import Bench
from tests.testing.applications import Seen, app, behind_a_socket, counter, greeter, signup

HEADERS = {"content-type": "application/json", "accept": "application/json"}


class Tour:
    """A client that checks each exchange, and notes which operations have succeeded."""

    def __init__(self, url: str) -> None:
        self._address = urlsplit(url).netloc
        self.document = self._send("GET /openapi", b"")[1]
        self.seen: set[str | None] = set()

    async def __call__(self, request: str, content: Any = None, *, fails: bool = False) -> Any:
        body = b"" if content is None else json.dumps(content).encode()
        status, answer = await asyncio.to_thread(self._send, request, body)
        assert (status >= 400) == fails, (request, status, answer)
        name = check_exchange(self.document, request.partition("?")[0], body, status, answer)
        if not fails:
            self.seen.add(name)
        return json.loads(answer or "null")

    def _send(self, request: str, body: bytes) -> tuple[int, bytes]:
        method, path = request.split()
        connection = HTTPConnection(self._address, timeout=60)
        try:
            connection.request(method, path, body, HEADERS)
            response = connection.getresponse()
            return response.status, response.read()
        finally:
            connection.close()


@pytest.mark.medium
async def test_every_operation_answers_as_described() -> None:
    """Goal: a generated client can use all of the API. How: one success of each operation."""
    services = app(greeter(), counter(Seen()), signup(print))
    async with behind_a_socket(services) as uri, cluster() as restate:
        tour = await asyncio.to_thread(Tour, restate.admin_url)
        for path in ("health", "version", "signing-key", "cluster-health"):
            await tour(f"GET /{path}")
        await tour("POST /deployments", {"uri": uri})
        await visit_services(tour, restate)
        await visit_invocations(tour, restate)
        await visit_limits(tour, restate)
        await visit_schedules(tour)
        await visit_replays(tour, restate, uri)
        await visit_deployments(tour)
        await tour("GET /workers")
        await tour("POST /workers/pin", {"application": "shop", "version": "v1"}, fails=True)
        await tour("POST /workers/unpin", {"application": "shop"}, fails=True)
        await tour("POST /workers/use", {"application": "shop", "version": "v1"}, fails=True)
    document = json.loads(tour.document)
    validate(document)
    operations = [one for methods in document["paths"].values() for one in methods.values()]
    needs_worker = {"use_version", "pin_version", "unpin_version"}  # See `tests/workers`.
    assert tour.seen | needs_worker == {operation["operationId"] for operation in operations}


async def visit_services(tour: Tour, restate: Cluster) -> None:
    for path in ("", "/Signup", "/Counter/handlers", "/Counter/handlers/add"):
        await tour(f"GET /services{path}")
    await tour("GET /services/Missing", fails=True)
    validate(await tour("GET /services/Counter/openapi"))
    await tour("PATCH /services/Greeter", {"journal_retention": "1h"})
    await tour("DELETE /services/Greeter/settings/journal_retention")
    patch = {"object_key": "ann", "scope": "s", "new_state": {"total": [55]}}
    await tour("POST /services/Counter/state", patch)
    assert await restate.call("Counter/ann/total", scope="s") == 7
    found = await tour("POST /query", {"query": "select scope from state where service_key='ann'"})
    assert found == {"rows": [{"scope": "s"}]}
    await tour("POST /query", {"query": "select nothing"}, fails=True)


async def visit_invocations(tour: Tour, restate: Cluster) -> None:
    sent = await restate.send("Greeter/greet_in_a_month", "Ada", scope="s", limit_key="a")
    (listed,) = (await tour("GET /invocations?status=unfinished&limit=1"))["invocations"]
    assert listed["id"] == sent.id
    await tour(f"POST /invocations/{sent.id}/signals/wake", "up")
    for action in ("pause", "resume?deployment=keep", "kill", "retry?dry_run=true"):
        await tour(f"PATCH /invocations/{sent.id}/{action}")
    new = (await tour(f"PATCH /invocations/{sent.id}/restart-as-new"))["new_invocation_id"]
    columns = (await restate.invocation(new).status()).columns
    assert (columns["scope"], columns["limit_key"]) == ("s", "a")
    for action in ("purge-journal", "purge"):
        await tour(f"PATCH /invocations/{sent.id}/{action}")
    await tour(f"PATCH /invocations/{new}/cancel")
    await tour(f"DELETE /invocations/{new}?mode=kill")


async def visit_limits(tour: Tour, restate: Cluster) -> None:
    rule = {"pattern": "s/*", "limits": {"concurrency": 3}, "precondition": {"type": "none"}}
    await tour("PUT /limits/rules", [rule, {"pattern": "*", "limits": {}, "description": "all"}])
    for wrong, text in [
        ({"concurrency": 2}, "rule 1 of the request: the field 'concurrency' sets no limit"),
        ({"limits": {"rate": {"count": 1, "per": "week"}}}, "one of day, hour, minute, second"),
        ({"precondition": {"type": "new"}}, "one of none, does_not_exist, matches"),
    ]:
        refusal = await tour("PUT /limits/rules", [{"pattern": "s", **wrong}], fails=True)
        assert text in refusal["message"]
    await tour("POST /limits/rules/bulk-delete", [{"pattern": "s/*"}])
    sent = await restate.send("Greeter/greet", "Ada", scope="s", delay=3600)
    queue = (await sent.status()).columns["vqueue_id"]
    for action in ("pause", "resume"):
        await tour(f"POST /vqueues/{queue}/{action}")


async def visit_schedules(tour: Tour) -> None:
    daily = {"name": "daily", "target": "Greeter/greet", "body": "Ada", "every": "1d"}
    await tour("POST /schedules", daily)
    await tour("PUT /schedules/daily", daily | {"body": "Grace"})
    for action in ("run-now", "pause", "resume"):
        await tour(f"POST /schedules/daily/{action}")
    for request in ("GET /schedules", "GET /schedules/daily", "DELETE /schedules/daily"):
        await tour(request)


async def visit_replays(tour: Tour, restate: Cluster, uri: str) -> None:
    """Hypercorn may hang at its end if an attempt is open, so the call here completes."""
    [old] = (await tour("GET /deployments/uses"))["deployments"]
    sent = await restate.send("Greeter/greet", "Ada", idempotency_key="kept")
    await sent.attach()
    await tour(f"GET /invocations/{sent.id}/journal")
    await tour(f"GET /internal/invocations/{sent.id}/input")
    await tour("POST /deployments/check", {"uri": uri})
    await tour(f"POST /deployments/{old['id']}/pause-misfits")
    await tour(f"POST /deployments/{old['id']}/move", {}, fails=True)
    await restate.register(app(greeter()))
    [new] = {one["id"] for one in (await tour("GET /deployments"))["deployments"]} - {old["id"]}
    await tour(f"POST /deployments/{old['id']}/move", {"to": new})
    await tour(f"DELETE /deployments/{new}?force=true")


async def visit_deployments(tour: Tour) -> None:
    [known] = (await tour("GET /deployments"))["deployments"]
    await tour("POST /deployments", {"uri": known["uri"]})
    await tour(f"GET /deployments/{known['id']}")
    await tour(f"PATCH /deployments/{known['id']}", {"additional_headers": {"a": "b"}})
    await tour(f"DELETE /deployments/{known['id']}?force=true")
    await tour("POST /deployments/bulk-delete", {"deployment_ids": [known["id"]], "force": True})


@pytest.mark.parametrize("answer", [b"{}", b'{"services": [1]}', b'{"services": [], "more": 1}'])
async def test_other_answers_are_noticed(answer: bytes) -> None:
    """Goal: the check can fail. How: a field that is missing, has another type, or is unknown."""
    document = (await Bench().call("GET", "/openapi")).body
    with pytest.raises(ValidationError):
        check_exchange(document, "GET /services", b"", 200, answer)
