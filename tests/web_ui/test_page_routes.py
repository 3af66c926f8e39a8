"""The node's side of the page: files, guards, options and summaries."""

from __future__ import annotations

import json
import re
import tomllib
from contextlib import closing
from http.client import HTTPConnection, HTTPMessage
from itertools import product
from pathlib import Path

import pytest

from restate_node.roles.admin.ui import activity
from restate_node.roles.admin.ui.static_files import SECURITY_POLICY, STATIC
from restate_node.types.execution.invocation_filters import Selection, Status
from tests.conventions.sources import ROOT
from tests.process.node_processes import HOST, NodeProcess, http
from tests.web_ui.shop import JSON, WITHIN_S, cluster

SEND = "/ui/api/send?service=Greeter&handler=greet"


def ask(
    node: NodeProcess, path: str, body: object = None, **headers: str
) -> tuple[int, HTTPMessage, bytes]:
    """GET, or POST with a body."""
    method, text = ("GET", None) if body is None else ("POST", json.dumps(body))
    with closing(HTTPConnection(HOST, node.admin_port, timeout=WITHIN_S)) as connection:
        connection.request(method, path, text, JSON | headers)
        answer = connection.getresponse()
        return answer.status, answer.headers, answer.read()


@pytest.mark.process
def test_files(node: NodeProcess) -> None:
    """Goal: only the page's files are served, with a policy; only browsers are redirected."""
    status, headers, _ = ask(node, "/ui/")
    assert (status, headers["content-security-policy"]) == (200, SECURITY_POLICY)
    assert ask(node, "/ui/", **{"if-none-match": headers["etag"]})[0] == 304
    assert ask(node, "/", accept="text/html")[1]["location"] == "ui/"
    for path in ("/", "/ui/../files.py", "/ui/views", "/ui/%00", "/ui/icon.svg?cluster=other"):
        assert ask(node, path)[0] == 404, path


@pytest.mark.process
@pytest.mark.parametrize("path", ["/ui/api/cluster", "/ui/api/activity", "/ui/api/why", SEND])
def test_foreign_pages_are_refused(node: NodeProcess, path: str) -> None:
    """Goal: another site can neither read nor call, also with its name pointed at the node."""
    assert ask(node, path, "x", origin="http://other.test")[0] == 403
    assert ask(node, path, "x", origin="http://other.test", host="other.test")[0] == 403


@pytest.mark.process
def test_the_filter_is_that_of_all_clients(node: NodeProcess) -> None:
    """Goal: "failed" has one definition. How: ask for its SQL, and search the scripts."""
    answer = json.loads(ask(node, "/ui/api/condition", {"status": "failed", "key": "a'b"})[2])
    shared = Selection(status=Status.FAILED, key="a'b").condition()
    assert answer == {"sql": shared.sql}
    assert ask(node, "/ui/api/condition", {"status": "unknown"})[0] == 422
    assert not any("completion_result = " in file.read_text() for file in STATIC.rglob("*.js"))


@pytest.mark.process
def test_handlers_get_no_headers_of_the_operator(node: NodeProcess) -> None:
    """Goal: a proxy's login headers do not reach the handler. How: read the journal."""
    sent = json.loads(ask(node, SEND, "Ada", **{"x-login": "private"})[2])["invocationId"]
    query = f"select entry_json from sys_journal where id = '{sent}' and index = 0"
    entry = ask(node, "/query", {"query": query})[2]
    assert b"content-type" in entry
    assert b"x-login" not in entry


@pytest.mark.process
@pytest.mark.slow
def test_options(tmp_path: Path) -> None:
    """Goal: read-only stops browsers and no other client; a disabled page leaves the API."""
    with cluster(tmp_path / "a", 1, "admin.web-ui-read-only = true") as [node]:
        about = json.loads(ask(node, "/ui/api/cluster", {}, origin=node.admin)[2])
        assert about["read_only"] and about["may"] == []
        changes = (SEND, "/deployments", "/schedules", "/limits/rules/bulk-delete")
        preview = "/internal/services/None/serdes/decode/run/input"
        reads = {"/query": 400, "/ui/api/next-runs": 422, "/ui/api/why": 400, preview: 404}
        reads["/ui/api/condition"] = 200
        for path, status in (dict.fromkeys(changes, 403) | reads).items():
            assert ask(node, path, {}, origin=node.admin)[0] == status
        assert ask(node, "/deployments", {})[0] == 422
    with cluster(tmp_path / "b", 1, "admin.disable-web-ui = true") as [node]:
        assert [ask(node, path)[0] for path in ("/ui/", "/version")] == [404, 200]


def test_the_page_is_small_and_packaged() -> None:
    """Goal: each file is package data, and all of them stay below 270 kB."""
    data = tomllib.loads((ROOT / "pyproject.toml").read_text())["tool"]["setuptools"]
    patterns = data["package-data"]["restate_node.roles.admin.ui"]
    files = {path for path in STATIC.rglob("*") if path.is_file()}
    assert files == {path for pattern in patterns for path in STATIC.parent.glob(pattern)}
    assert sum(path.stat().st_size for path in files) < 270_000


def luminance(colour: list[float]) -> float:
    """The relative luminance of a colour, as WCAG 2 defines it."""
    red, green, blue = (c / 12.92 if c <= 0.04045 else ((c + 0.055) / 1.055) ** 2.4 for c in colour)
    return 0.2126 * red + 0.7152 * green + 0.0722 * blue


@pytest.mark.parametrize("scheme", [0, 1], ids=["light", "dark"])
def test_contrast(scheme: int) -> None:
    """Goal: WCAG AA. How: each text colour on each background, and on the tint of each tone."""
    found = re.findall(r"--(\w+): light-dark\(#(\w+), #(\w+)", (STATIC / "base.css").read_text())
    colours = {name: [c / 255 for c in bytes.fromhex(pair[scheme])] for name, *pair in found}
    tones = ("muted", "accent", "good", "warn", "bad")
    grounds = [colours[name] for name in ("page", "card", "inset")] + [
        [0.09 * a + 0.91 * b for a, b in zip(colours[tone], colours["card"], strict=True)]
        for tone in tones
    ]
    for name, ground in product(("text", *tones), grounds):
        darker, lighter = sorted(map(luminance, (colours[name], ground)))
        assert (lighter + 0.05) / (darker + 0.05) >= 4.5, name


def test_retrying_invocations_are_counted_once() -> None:
    """Goal: also if their attempts begin or end between the count and the list."""

    def counted(counts: dict[str, int], *statuses: str) -> dict[str, int]:
        rows = [{"service": "A", "status": status, "count": n} for status, n in counts.items()]
        retrying = [{"service": "A", "status": status} for status in statuses]
        return {row["status"]: row["count"] for row in activity.recounted(rows, retrying)}

    assert counted({"running": 3}, "running", "running") == {"running": 1, "backing-off": 2}
    assert counted({"running": 1, "backing-off": 1}, "running") == {"running": 1, "backing-off": 1}
    assert counted({"running": 1}, "backing-off") == {"backing-off": 1}
    assert counted({"ready": 5}, "ready") == {"ready": 4, "backing-off": 1}
    assert counted({}, "running", "ready") == {}


def test_summaries_show_their_bounds() -> None:
    """Goal: rows that were cut give a shorter window and a lower bound, never a wrong figure."""
    rows = [
        {"service": "A", "result": "success" if n else "failure", "start_ms": 0, "end_ms": n}
        for n in range(activity.COMPLETIONS_MAX)
    ]
    traffic = activity.traffic(rows, now_ms=1000)
    assert traffic["window_ms"] == 1000
    assert (traffic["all"]["p50_ms"], traffic["all"]["p99_ms"]) == (500, 990)
    assert (sum(traffic["all"]["completed"]), traffic["all"]["failed"][:2]) == (1000, [1, 0])
    assert activity.traffic(rows[:5], now_ms=1000)["window_ms"] == activity.WINDOW_MS_MIN
    groups = activity.failure_groups([{"message": text} for text in "abb"])
    assert groups[0] == {"message": "b", "search": "b", "count": 2, "at_least": False}
    assert activity.failure_groups([{}] * activity.FAILURES_MAX)[0]["at_least"]
    killed = [{"is_stopped": True, "count": activity.COMPLETIONS_MAX}]
    assert activity.endings(killed) == {"failed": 0, "stopped": 1000, "at_least": True}


def test_failures_are_grouped_by_their_headlines() -> None:
    """Goal: stack traces do not split a group, and mismatches show what differs."""
    texts = ["no\nat 1", "no\nat 2", "[570] Found.\n- a != b", "[570] Found.\n- c != d", "e" * 300]
    groups = activity.failure_groups([{"message": text} for text in texts])
    assert [each["message"] for each in groups] == ["no", "[570] a != b", "[570] c != d", "e" * 200]


@pytest.mark.process
def test_the_body_of_a_schedule_stays_as_it_is_written(node: NodeProcess) -> None:
    """Goal: and an equal value in another spelling is the same schedule. How: create it again."""

    def create(body: str, name: str = "exact") -> tuple[int, bytes]:
        fields = f'"name": "{name}", "target": "Greeter/greet", "every": "9h", "body": {body}'
        return http(f"{node.admin}/schedules", f"{{{fields}}}".encode())

    status, answer = create('[0.12345678901234567890, 1.50, 1, "\\u00fc"]')
    assert status == 201 and b'[0.12345678901234567890,1.50,1,"\\u00fc"]' in answer
    assert create('[0.1234567890123456789, 1.5, 1, "ü"]')[0] == 200
    assert create('[0.1234567890123456788, 1.5, 1, "ü"]')[0] == 409
    assert create('[0.1234567890123456789, 1.5, true, "ü"]')[0] == 409
    for unreadable in ("1e999", '"\\ud800"'):
        assert create(unreadable, "other")[0] in (400, 422)
