"""What files and tools of Restate 1.8.2 rely on: health paths, signals, and three columns."""

from __future__ import annotations

from collections.abc import Iterator
from datetime import timedelta

import httpx
import pytest
import restate

from tests.process.node_processes import NodeProcess, end, eventually
from tests.process.sdk_services import serve_here
from tests.process.test_stored_data import query
from tests.web_ui.shop import register

pytestmark = [pytest.mark.process, pytest.mark.medium]

REJECTION = {"content-type": "application/vnd.restate.error+json; charset=utf-8"}
desk = restate.VirtualObject("Desk")


@desk.handler()
async def ask(ctx: restate.ObjectContext) -> object:
    return await ctx.signal("a b")


@desk.handler(inactivity_timeout=timedelta(milliseconds=1))
async def rest(ctx: restate.ObjectContext) -> None:
    await ctx.sleep(timedelta(days=1))


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[NodeProcess]:
    keys = ["default-num-partitions = 1", "worker.trim-delay-interval = 0"]
    node = NodeProcess(tmp_path_factory.mktemp("node"), "n1", keys)
    try:
        register(node.start().wait_ready(), serve_here(desk))
        yield node
    finally:
        end([node])


def send(node: NodeProcess, path: str) -> str:
    return httpx.post(f"{node.ingress}/Desk/{path}").json()["invocationId"]


def signal(node: NodeProcess, invocation: str, body: bytes, headers=None) -> int:
    url = f"{node.admin}/invocations/{invocation}/signals/a%20b"
    return httpx.post(url, content=body, headers=headers).status_code


def test_health_paths(node: NodeProcess) -> None:
    """Goal: the probes of Restate's manifests succeed."""
    assert httpx.get(f"{node.address}health/live").status_code == 200
    eventually(lambda: httpx.get(f"{node.address}health/ready").is_success, 60, "ready", [node])


@pytest.mark.parametrize(
    ("body", "headers", "status", "answer"),
    [
        (b'{"ok": true}', None, 200, {"ok": True}),
        (b'{"message": "denied", "code": 403}', REJECTION, 403, {"message": "denied"}),
        (b'{"message": "no", "metadata": {"a": "b"}}', REJECTION, 500, {}),
    ],
)
def test_a_signal(node: NodeProcess, body, headers, status, answer) -> None:
    """Goal: the handler gets the value or the failure, and nothing of a bad request."""
    invocation = send(node, "signalled/ask/send")
    assert signal(node, invocation, b'{"message": ""}', REJECTION) == 400
    assert signal(node, invocation, bytes(1024 * 1024 + 1)) == 413
    assert signal(node, "inv_1", body) == 400
    assert signal(node, invocation, body, headers) == 202
    result = httpx.get(f"{node.ingress}/restate/invocation/{invocation}/attach", timeout=60)
    assert result.status_code == status and answer.items() <= result.json().items()
    assert signal(node, invocation, body, headers) == 202, "a late signal is dropped"


@pytest.mark.parametrize("table", ["sys_invocation", "sys_invocation_status"])
def test_effective_status(node: NodeProcess, table: str) -> None:
    """Goal: each status has its stage. How: a call in each, on objects named after the table."""
    calls = {
        "running": send(node, f"{table}/ask/send"),
        "new": send(node, f"{table}/ask/send"),
        "scheduled": send(node, f"{table}/ask/send?delay=1d"),
        "suspended": send(node, f"{table}-0/rest/send"),
    }
    for status in ("succeeded", "failed", "killed", "cancelled", "paused"):
        calls[status] = send(node, f"{table}-{status}/ask/send")
    signal(node, calls["succeeded"], b"1")
    signal(node, calls["failed"], b'{"message": "taken", "code": 409}', REJECTION)
    for status, verb in (("killed", "kill"), ("cancelled", "cancel"), ("paused", "pause")):
        httpx.patch(f"{node.admin}/invocations/{calls[status]}/{verb}")
    stages = {"new": "inbox", "scheduled": "inbox"} | {
        status: status for status in ("running", "suspended", "paused")
    }
    expected = {
        id: [status, stages.get(status, "finished"), status not in stages]
        for status, id in calls.items()
    }

    def is_shown() -> bool:
        rows = query(node, f"select id, effective_status, stage, completed from {table}")
        return expected.items() <= {row.pop("id"): [*row.values()] for row in rows}.items()

    eventually(is_shown, 60, "each status", [node])
