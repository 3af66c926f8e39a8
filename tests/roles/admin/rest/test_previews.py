"""The admin API lets a service translate between JSON and its own format."""

from __future__ import annotations

import pytest

from restate_node.runtime.services import FailureCause
from tests.roles.admin.rest.rest_world import Bench, service

PATH = "/internal/services/Greeter/serdes"
OLD, NEW = "http://old:9080/", "http://new:9080/"
JSON, BYTES = "application/json", "application/octet-stream"


@pytest.mark.parametrize(
    ("direction", "sent", "accepted", "answered"),
    [("decode", BYTES, JSON, JSON), ("encode", JSON, "*/*", BYTES)],
)
async def test_the_request_is_passed_on(
    direction: str, sent: str, accepted: str, answered: str
) -> None:
    """Goal: the SDK gets what Restate sends, and no header of the client; it chooses no type."""
    bench = Bench()
    await bench.register(OLD, service("Greeter"), additional_headers={"x-key": "k"})
    reply = await bench.call("POST", f"{PATH}/{direction}/run/input", b"\xff", b"1", cookie="c")
    assert (reply.status, reply.body) == (200, b"translated")
    assert reply.headers["content-type"] == answered
    head = bench.endpoints.asked[-1][1]
    assert (head.method, head.path) == ("POST", f"/serdes/Greeter/{direction}/run/input")
    assert dict(head.headers) == {
        "content-type": sent,
        "accept": accepted,
        "x-restate-serdes-protocol": "v1",
        "x-key": "k",
    }
    assert bench.endpoints.sent == [b"\xff1"]


async def test_the_newest_deployment_unless_one_is_named() -> None:
    """Goal: an old payload is read by the code that wrote it."""
    bench = Bench()
    old = await bench.register(OLD, service("Greeter"))
    await bench.register(NEW, service("Greeter"))
    for query, uri in {"": NEW, f"?deployment={old}": OLD}.items():
        assert (await bench.call("POST", f"{PATH}/decode/run/input{query}")).status == 200
        assert bench.endpoints.asked[-1][0].uri == uri


async def test_a_name_stays_below_its_path() -> None:
    """Goal: a client cannot choose another path of the service, nor a service that is not there."""
    bench = Bench()
    old = await bench.register(OLD, service("Greeter"))
    refusals = {
        f"{PATH}/decode/../..": 400,
        f"{PATH}/decode/invoke/Greeter/run": 400,
        f"{PATH}/decode/run/input?deployment=dp_1": 404,
        "/internal/services/Other/serdes/decode/run/input": 404,
        f"/internal/services/../serdes/decode/run/input?deployment={old}": 404,
    }
    for path, status in refusals.items():
        assert (await bench.call("POST", path)).refused(status)
    assert len(bench.endpoints.asked) == 1
    await bench.call("POST", f"{PATH}/decode/a b#%2e")
    assert bench.endpoints.asked[-1][1].path == "/serdes/Greeter/decode/a%20b%23%252e"


@pytest.mark.parametrize(
    ("loss", "text"), [(404, "status code 404: not ready"), (FailureCause.RESET, "not to be")]
)
async def test_a_failure_of_the_service_is_a_500(loss: int | FailureCause, text: str) -> None:
    """Goal: the status that the tests of the SDKs expect, with the cause."""
    bench = Bench()
    await bench.register(OLD, service("Greeter"))
    bench.endpoints.losses.append(loss)
    assert text in (await bench.call("POST", f"{PATH}/encode/none", b"{}")).refused(500)
