"""Data directories that earlier releases wrote: this release opens them whole.

`stored/format-1-*.tar.gz` were written by b917863, by one node with four partitions. One node was
stopped in order, the other with kill -9. They hold a deployment, state, outcomes under idempotency
keys and a workflow's, and invocations that sleep, wait, are scheduled or paused.
"""

from __future__ import annotations

import json
import tarfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Final
from urllib.request import Request, urlopen

import pytest

from tests.process.node_processes import NodeProcess, clean_environment, end, eventually, http

pytestmark = pytest.mark.process

STORED: Final = Path(__file__).parent / "stored"
KEYS: Final = 20
WAITING: Final = {"door": "suspended", "paused": "paused", "waiting": "pending"}
"""Invocations that go on only when a client or an operator acts, and their statuses."""
DUE: Final = ("year", "scheduled")
"""Invocations that go on by themselves in December 2027: their status depends on the date."""


@pytest.fixture(params=["format-1-stopped", "format-1-killed"])
def opened(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[NodeProcess]:
    """A node of this release on a copy of the directory."""
    clean_environment()
    with tarfile.open(STORED / f"{request.param}.tar.gz") as archive:
        archive.extraction_filter = getattr(tarfile, "data_filter", None)  # since Python 3.11.4
        archive.extractall(tmp_path)
    keys = ['cluster-name = "data-v1"', "default-num-partitions = 4"]
    node = NodeProcess(tmp_path, "n1", keys)
    try:
        yield node.start().wait_ready()
    finally:
        end([node])


def query(node: NodeProcess, sql: str) -> list[dict[str, Any]]:
    """Run the query and return its rows, once all partitions have a leader."""

    def rows() -> tuple[list[dict[str, Any]]] | None:
        headers = {"content-type": "application/json", "accept": "application/json"}
        body = json.dumps({"query": sql}).encode()
        try:
            with urlopen(Request(f"{node.admin}/query", body, headers), timeout=10) as answer:
                return (json.loads(answer.read())["rows"],)
        except OSError:
            return None

    return eventually(rows, 60, sql, [node])[0]


def test_everything_is_there(opened: NodeProcess) -> None:
    """Goal: an upgrade loses nothing. How: compare state, statuses and outcomes with the list that
    was made when the directory was written.
    """
    expected = json.loads((opened.directory / "expected.json").read_text("utf-8"))
    state = query(opened, "SELECT key, value_utf8 FROM state WHERE service_name = 'Store'")
    values = {json.loads(row["value_utf8"]) for row in state if row["key"] == "value"}
    assert values == {f"value {number} ü" for number in range(KEYS)}
    invocations = query(opened, "SELECT id, status FROM sys_invocation")
    assert len(invocations) == expected["invocations"]
    status = {row["id"]: row["status"] for row in invocations}
    assert {name: status[expected[name]] for name in WAITING} == WAITING
    assert status.keys() >= {expected[name] for name in DUE}
    outcomes = [
        http(f"{opened.ingress}/restate/invocation/Work/double/idem-{number}/attach")
        for number in range(5)
    ]
    assert outcomes == [(200, str(2 * number).encode()) for number in range(5)]
    assert http(f"{opened.ingress}/restate/workflow/Flow/w1/attach") == (200, b'"flow of Ada"')
