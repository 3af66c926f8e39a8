"""The page about schedules: its commands, its routes and its test, against a real node."""

from __future__ import annotations

import json
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.conventions.sources import ROOT
from tests.manual.pages import Shell, clone, pastes, perform, with_ports
from tests.manual.test_readme_first_service import FEW_PARTITIONS, OWN, first_service
from tests.ports import free_ports
from tests.testing.test_testing_page import ALONE, FILE, run

pytestmark = pytest.mark.process

PAGE = (ROOT / "docs/building/schedules.md").read_text("utf-8")
Started = tuple[Shell, dict[str, int]]


@pytest.fixture(scope="module")
def started(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Started]:
    """The first service and its node, and their ports."""
    ports = {shown: free_ports(1)[0] for shown in OWN}
    with clone(tmp_path_factory.mktemp("schedules"), FEW_PARTITIONS) as shell:
        for paste in pastes(with_ports(first_service(), ports))[:2]:
            perform(shell, paste)
        yield shell, ports


@pytest.mark.slow
def test_the_commands(started: Started) -> None:
    """Goal: what readers paste works, and a mistake gets one line. How: paste all blocks."""
    shell, ports = started
    for paste in pastes(with_ports(PAGE, ports)):
        perform(shell, paste)
    (listed,) = json.loads(shell.paste("restatectl schedules list --json"))["schedules"]
    assert (listed["name"], listed["body"]) == ("morning", "Ada")
    assert (listed["cron"], listed["time_zone"]) == ("0 7 * * MON-FRI", "Europe/Berlin")
    (line,) = shell.paste("restatectl schedules pause often").splitlines()
    assert line.endswith("there is no schedule 'often'")


@pytest.mark.slow
def test_the_routes(started: Started) -> None:
    """Goal: the statuses are those of the page. How: the life of one schedule, with mistakes."""
    shell, ports = started
    new = {"name": "a", "target": "Greeter/greet", "body": "A", "cron": "@yearly"}
    steps: list[tuple[str, str, object, int, str]] = [
        ("POST", "", new, 201, '"active"'),
        ("POST", "", new, 200, '"active"'),
        ("POST", "", new | {"body": "B"}, 409, "delete it first"),
        ("POST", "", new | {"cron": "0 0 30 2 *"}, 400, "bad day-of-month"),
        ("POST", "", new | {"target": "Greeter/wave"}, 400, "register its deployment"),
        ("POST", "", new | {"timezone": "UTC"}, 422, "unknown field"),
        ("POST", "", new | {"end": "2100-01-01T00:00:00"}, 422, "timezone"),
        ("POST", "", new | {"catch_up": "ALL"}, 422, "write one of all, last, none"),
        ("PUT", "/a", new | {"body": "B", "status": "ended"}, 200, '"body":"B"'),
        ("PUT", "/a", {"target": "Greeter/greet", "body": "A", "every": "99d"}, 200, '"cron":null'),
        ("PUT", "/a", new | {"timezone": "UTC"}, 422, "unknown field"),
        ("PUT", "/b", new, 400, "cannot be renamed"),
        ("PUT", "/b", new | {"name": "b"}, 404, "no schedule"),
        ("POST", "/a/pause", None, 200, '"paused"'),
        ("POST", "/a/run-now", None, 202, "inv_1"),
        ("POST", "/a/run-now", None, 202, "inv_1"),
        ("GET", "/a", None, 200, '"started":1'),
        ("POST", "/a/resume", None, 200, '"active"'),
        ("GET", "?from=z", None, 200, '{"schedules":[],"next":null}'),
        ("DELETE", "/a", None, 204, ""),
        ("DELETE", "/a", None, 404, "no schedule"),
    ]
    for method, path, body, status, text in steps:
        printed = shell.paste(
            f"curl -s -X {method} 'localhost:{ports['19070']}/schedules{path}' -w '%{{http_code}}' "
            f"-H 'content-type: application/json' -H 'idempotency-key: k' -d '{json.dumps(body)}'"
        )
        assert printed.endswith(str(status)), printed
        assert text in printed


@pytest.mark.slow
def test_the_test(tmp_path: Path) -> None:
    """Goal: the test that the page shows passes. How: run it in an empty directory."""
    ((name, text),) = FILE.findall(PAGE)
    (tmp_path / name).write_text(text, encoding="utf-8")
    assert "1 passed" in run(tmp_path, "-m", "pytest", "-q", *ALONE)
