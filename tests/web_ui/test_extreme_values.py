"""A real node shows the farthest times, the longest durations and the deepest values."""

from __future__ import annotations

import json
from collections.abc import Iterator
from urllib.request import Request, urlopen

import pytest
from playwright.sync_api import Page

from restate_node.types.execution.journal import MessageType
from restate_node.types.introspection import USER_TABLES
from restate_node.wire.pb import service_protocol_pb2 as pb
from restate_node.wire.service_frames import encode_frame
from tests.process.node_processes import NodeProcess, eventually, http
from tests.process.sdk_services import serve_application
from tests.web_ui import shop
from tests.web_ui.steps import auth, see

pytestmark = [pytest.mark.process, pytest.mark.medium]

FAR = (1 << 64) - 1
LAST = "9999-12-31T23:59:59.999"
BODY = {"contentType": "application/json", "jsonSchema": "DEEP"}
SERVICE = {
    "name": "Far",
    "ty": "SERVICE",
    "handlers": [
        {"name": "echo", "input": BODY, "output": BODY},
        {"name": "wait"},
        {"name": "fail"},
    ],
    **dict.fromkeys(("idempotencyRetention", "journalRetention", "retryPolicyMaxInterval"), FAR),
}
VERSIONS = {"protocolMode": "REQUEST_RESPONSE", "minProtocolVersion": 5, "maxProtocolVersion": 7}
MANIFEST = json.dumps({**VERSIONS, "services": [SERVICE]})
ANSWERS = {
    "echo": {
        MessageType.OUTPUT_COMMAND: pb.OutputCommandMessage(value=pb.Value(content=b"5")),
        MessageType.END: pb.EndMessage(),
    },
    "wait": {
        MessageType.ONE_WAY_CALL_COMMAND: pb.OneWayCallCommandMessage(
            service_name="Far", handler_name="echo", invoke_time=FAR
        ),
        MessageType.SLEEP_COMMAND: pb.SleepCommandMessage(wake_up_time=FAR, result_completion_id=2),
        MessageType.SUSPENSION: pb.SuspensionMessage(waiting_completions=[2]),
    },
    "fail": {MessageType.ERROR: pb.ErrorMessage(code=500, message="later", next_retry_delay=FAR)},
}


def nested(levels: int) -> str:
    return '{"items":' * levels + "{}" + "}" * levels


async def service(scope, receive, send) -> None:
    """No SDK of Python can send these values."""
    if scope["type"] != "http":
        return
    name = scope["path"].rpartition("/")[2]
    if name == "discover":
        kind = b"application/vnd.restate.endpointmanifest.v4+json"
        body = MANIFEST.replace('"DEEP"', nested(900)).encode()
    else:
        kind = dict(scope["headers"])[b"content-type"]
        body = b"".join(
            encode_frame(k, one.SerializeToString()) for k, one in ANSWERS[name].items()
        )
    while (await receive()).get("more_body"):
        pass
    await send({"type": "http.response.start", "status": 200, "headers": [(b"content-type", kind)]})
    await send({"type": "http.response.body", "body": body})


def query(node: NodeProcess, sql: str) -> list[dict]:
    body = json.dumps({"query": sql}).encode()
    request = Request(f"{node.admin}/query", body, {**shop.JSON, "accept": "application/json"})
    with urlopen(request, timeout=shop.WITHIN_S) as answer:
        return json.load(answer)["rows"]


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[NodeProcess]:
    """One invocation is scheduled, one sleeps and one backs off, each for ever."""
    with shop.cluster(tmp_path_factory.mktemp("extreme"), 1, partitions=1) as [started]:
        shop.register(started, serve_application(service))
        shop.send(started, "Far/wait")
        shop.send(started, "Far/fail")
        waiting = "select id from sys_invocation where status in "
        waiting += "('scheduled', 'suspended', 'backing-off')"
        eventually(lambda: len(query(started, waiting)) == 3, shop.WITHIN_S, "all wait", [started])
        yield started


def test_a_result_that_is_kept_for_ever_is_read_again(node: NodeProcess) -> None:
    """Goal: the repeated request has the result, and the last date that the header can have."""
    headers = {**shop.JSON, "idempotency-key": "a"}
    for _ in range(2):
        with urlopen(Request(f"{node.ingress}/Far/echo", b"5", headers)) as answer:
            body, expires = answer.read(), answer.headers["idempotency-expires"]
    assert (body, expires) == (b"5", f"{LAST}+00:00")
    assert http(f"{node.ingress}/restate/invocation/Far/echo/a/attach") == (200, b"5")


def test_sql_shows_and_compares_them(node: NodeProcess) -> None:
    """Goal: each table answers, and a far time is the last one that clients can parse."""
    for table in USER_TABLES:
        query(node, f"select * from {table.name}")
    far = "select scheduled_start_at t from sys_invocation where scheduled_start_at > now()"
    assert query(node, far) == [{"t": f"{LAST}Z"}]
    assert query(node, "select max(sleep_wakeup_at) t from sys_journal") == [{"t": f"{LAST}Z"}]


def test_the_apis_and_restatectl_show_them(node: NodeProcess) -> None:
    """Goal: also the documents that contain the deep schema."""
    for path in ("services", "services/Far/openapi", "deployments", "invocations"):
        assert http(f"{node.admin}/{path}")[0] == 200, path
    for row in query(node, "select id from sys_invocation where status != 'completed'"):
        assert node.ctl("why", "invocation", row["id"]).code == 0
    assert node.ctl("invocations", "list").code == 0


@pytest.mark.parametrize("levels", [500, 501, *range(960, 980, 2), 5000])
def test_a_deep_input_of_a_schedule_is_shown_or_refused(node: NodeProcess, levels: int) -> None:
    """Goal: no schedule breaks the list of all schedules."""
    schedule = {"name": f"deep-{levels}", "target": "Far/echo", "every": "1d", "body": "DEEP"}
    body = json.dumps(schedule).replace('"DEEP"', nested(levels)).encode()
    status, _ = http(f"{node.admin}/schedules", body)
    assert status == (201 if levels <= 500 else 400)
    assert http(f"{node.admin}/schedules")[0] == 200
    assert http(f"{node.admin}/schedules/deep-{levels}")[0] == (200 if status == 201 else 404)


@pytest.mark.slow
def test_the_web_ui_shows_them(page: Page, node: NodeProcess) -> None:
    """Goal: no view has an error in place of its content."""
    for row in query(node, "select id, target from sys_invocation"):
        auth(page, node, f"invocations/{row['id']}")
        see(page, row["id"])
        see(page, "Input")
    auth(page, node, "services/Far")
    see(page, "echo")
