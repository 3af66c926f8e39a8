"""`POST /query` by plain ASGI calls."""

from __future__ import annotations

import asyncio
import json
import sys
from typing import Any

import pyarrow as pa
import pytest
from starlette.applications import Starlette
from starlette.routing import Route

from restate_node.roles.admin.sql.endpoint import (
    HELD_BYTES_MAX,
    QUERY_BYTES_MAX,
    _all,
    query_endpoint,
)
from restate_node.roles.admin.sql.engine import QueryEngine
from restate_node.roles.admin.sql.errors import HOW_TO_INSTALL_SQL
from restate_node.roles.admin.sql.query_service import QueryService
from restate_node.roles.admin.sql.result_types import ResultFormat
from restate_node.runtime.asgi import ResponseAborted
from restate_node.types.introspection import STATE
from restate_node.types.messages.grpc_status import GrpcError, StatusCode
from restate_node.wire.pb.cluster_ctrl_pb2 import QueryRequest
from tests.roles.admin.sql.sql_world import CapturedRows, Portions, engine_of


async def ask(
    engine: QueryEngine,
    body: bytes,
    accept: str = "application/json",
    content_type: str = "application/json",
    leaves: asyncio.Event | None = None,
    origin: str | None = None,
) -> tuple[int, str, bytes]:
    """Status, content type and body; the client leaves at that event."""
    application = Starlette(routes=[Route("/query", query_endpoint(engine), methods=["POST"])])
    pieces = [{"type": "http.request", "body": body, "more_body": False}]
    sent: list[dict[str, Any]] = []

    async def receive() -> dict[str, Any]:
        if pieces:
            return pieces.pop(0)
        await (leaves or asyncio.Event()).wait()
        return {"type": "http.disconnect"}

    async def send(message: dict[str, Any]) -> None:
        sent.append(message)

    asked = {"content-type": content_type, "accept": accept, "origin": origin}
    scope = {
        "type": "http", "asgi": {"version": "3.0", "spec_version": "2.4"}, "http_version": "1.1",
        "method": "POST", "path": "/query", "raw_path": b"/query", "query_string": b"",
        "root_path": "", "scheme": "http", "server": ("test", 80), "client": ("test", 1),
        "headers": [(name.encode(), value.encode()) for name, value in asked.items() if value],
    }  # fmt: skip
    await application(scope, receive, send)
    headers = {name.decode(): value.decode() for name, value in sent[0]["headers"]}
    headers.setdefault("content-type", "")
    answer = b"".join(message.get("body", b"") for message in sent[1:])
    return sent[0]["status"], headers["content-type"], answer


def query(sql: str) -> bytes:
    return json.dumps({"query": sql}).encode()


@pytest.mark.medium
async def test_a_client_that_leaves_before_the_answer_ends_its_query() -> None:
    """Goal: clients that leave do not occupy the places. How: leave during a join that takes days;
    the only place is free again.
    """
    engine, leaves = engine_of(CapturedRows(), queries_max=1, wait_s=30), asyncio.Event()
    endless = (
        "select count(*) from generate_series(1, 10000000) a, generate_series(1, 10000000) b "
        "where a.value * b.value % 7 = 3"
    )
    asked = asyncio.ensure_future(ask(engine, query(endless), leaves=leaves))
    await asyncio.sleep(0)
    leaves.set()
    await asked
    assert (await ask(engine, query("select 1 as one")))[2] == b'{"rows":[{"one":1}]}'


@pytest.mark.parametrize("content_type", ["", "text/plain", "application/x-www-form-urlencoded"])
async def test_only_web_pages_must_declare_json(content_type: str) -> None:
    """Goal: `curl -d` runs queries, and a foreign web page cannot. How: requests that need no CORS
    preflight, with and without the header that browsers add.
    """
    engine, body = engine_of(CapturedRows()), query("select 1 as one")
    found = await ask(engine, body, content_type=content_type, origin="http://page.test")
    assert found[0] == 415 and b"application/json" in found[2]
    found = await ask(engine, body, content_type=content_type)
    assert (found[0], found[2]) == (200, b'{"rows":[{"one":1}]}')


@pytest.mark.parametrize("accept", ["application/json", "text/html, application/json;q=0.9"])
async def test_json_for_those_who_accept_it(accept: str) -> None:
    """Goal: programs read rows. How: two accept headers."""
    sql = query("select key from state where key = 'stage'")
    status, content_type, body = await ask(engine_of(CapturedRows()), sql, accept)
    assert (status, content_type) == (200, "application/json")
    assert json.loads(body) == {"rows": [{"key": "stage"}]}


@pytest.mark.parametrize("accept", ["*/*", "", "application/vnd.apache.arrow.stream"])
async def test_arrow_for_all_others(accept: str) -> None:
    """Goal: the command line reads an Arrow stream. How: what it sends, nothing, the type."""
    found = await ask(engine_of(CapturedRows()), query("select name from sys_service"), accept)
    status, content_type, body = found
    assert (status, content_type) == (200, "application/vnd.apache.arrow.stream")
    assert body[:4] == b"\xff\xff\xff\xff"


@pytest.mark.parametrize(
    ("body", "status", "text"),
    [
        (query("selekt 1"), 400, "Datafusion error: SQL error: ParserError"),
        (query("select * from nope"), 400, "table 'restate.public.nope' not found"),
        (query("select 1/0"), 500, "Divide by zero"),
        (b"nope", 400, "is not a query"),
        (b'{"query": 1}', 400, "is not a query"),
        (b"{}", 400, "is not a query"),
        (b'{"query": "\xff"}', 400, "is not a query"),
        (b" " * (QUERY_BYTES_MAX + 1), 400, "larger than"),
    ],
)
@pytest.mark.parametrize("accept", ["application/json", "*/*"])
async def test_failures_are_reported_in_json(
    body: bytes, status: int, text: str, accept: str
) -> None:
    """Goal: whatever a client accepts, it reads why. How: table."""
    found = await ask(engine_of(CapturedRows()), body, accept)
    assert found[:2] == (status, "application/json")
    assert text in json.loads(found[2])["message"]


async def test_an_installation_without_sql_says_what_to_install(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Goal: people see it in their tools, on both ports. How: the package cannot be imported."""
    monkeypatch.setitem(sys.modules, "datafusion", None)
    monkeypatch.delitem(sys.modules, "restate_node.roles.admin.sql.session", raising=False)
    status, _, answer = await ask(engine_of(CapturedRows()), query("select 1"))
    assert (status, json.loads(answer)) == (501, {"message": HOW_TO_INSTALL_SQL})
    assert "restate-node[sql]" in HOW_TO_INSTALL_SQL
    with pytest.raises(GrpcError) as raised:
        service = QueryService(engine_of(CapturedRows()))
        _ = [part async for part in service.query(QueryRequest(query="select 1"))]
    assert raised.value.code is StatusCode.UNAVAILABLE  # restatectl asks another admin node


async def test_unreadable_rows_are_a_failure_of_the_server() -> None:
    """Goal: 500 and the reason when rows cannot be read; 503 when there is no place. How: a source
    that fails, and an engine without places.
    """
    failing = engine_of(Portions(failure="partition 3 has no leader"))
    status, _, body = await ask(failing, query("select * from state"))
    assert status == 500 and "partition 3 has no leader" in json.loads(body)["message"]
    full = engine_of(Portions([STATE.row({})]), queries_max=0, wait_s=0.01)
    status, _, body = await ask(full, query("select 1"))
    assert status == 503 and "try again later" in json.loads(body)["message"]


@pytest.mark.parametrize("form", ResultFormat)
async def test_an_error_after_the_first_rows(form: ResultFormat) -> None:
    """Goal: it has its status, unless the answer is large. Then no client takes the answer for
    complete. How: a source that fails after one row of either size.
    """

    async def asked(length: int) -> tuple[int, str, bytes]:
        source = Portions([STATE.row({"key": "k" * length})], failure="no leader")
        return await ask(engine_of(source), query("select key from state"), form.value)

    status, _, body = await asked(1)
    assert status == 500 and "no leader" in json.loads(body)["message"]
    if form is ResultFormat.TABLE:
        last = (await asked(HELD_BYTES_MAX))[2].splitlines()[-1]
        assert json.loads(last) == {"message": "Datafusion error: no leader", "is_too_large": False}
    else:
        with pytest.raises(ResponseAborted, match="no leader"):
            await asked(HELD_BYTES_MAX)


async def test_a_cut_arrow_stream_cannot_be_read() -> None:
    """Goal: a file that `curl` has saved does not look complete. How: read what was sent."""
    source, sent = Portions([STATE.row({"key": "k"})], failure="no leader"), b""
    chunks = engine_of(source).query("select key from state", ResultFormat.ARROW)
    with pytest.raises(ResponseAborted):
        async for chunk in _all(b"", chunks, ResultFormat.ARROW):
            sent += chunk
    reader = pa.ipc.open_stream(sent)
    assert reader.read_next_batch().num_rows == 1
    with pytest.raises((pa.ArrowInvalid, OSError)):
        reader.read_next_batch()
