"""Data directories that earlier releases wrote: this release opens them whole.

`stored/format-1-*.tar.gz` were written by b917863, by one node with four partitions. One node was
stopped in order, the other with kill -9. They hold a deployment, state, outcomes under idempotency
keys and a workflow's, and invocations that sleep, wait, are scheduled or paused.

`stored/format-2-*.tar.gz` were written by a3225b7 in the same way. They also hold large values,
scopes, rules, schedules and a backlog, and snapshots beside a trimmed log.

`stored/format-3-killed.tar.gz` was written by 963fe1da, by a host with two members. It also holds
blob files, the names of operators, updated schedules, rates per day, and a backup.

`stored/format-4-killed.tar.gz` was written by 51db0a69, by an embedded node. It also holds
counts of failed attempts, moved and restarted invocations, events, and an exported journal.

`stored/format-5-killed.tar.gz` was written by 3a192dc7, by a node with connected workers. It also
holds versions, stranded and stopped invocations, and streams.

`stored/format-6-killed.tar.gz` was written by aaa0e3f1, in the same way. It also holds leases,
crashes, a pinned version, amended streams, and a schedule with a detached run.

`stored/format-7-killed.tar.gz` was written by 7bb5ef8f. It holds values in blob files, overwritten
and deleted values, the index of objects, and the starts of steps.

`stored/format-8-killed.tar.gz` was written by 227a9e98. It holds jobs in each status, with the
limits and the schedule of their tasks.

`stored/format-9-killed.tar.gz` was written by 01dc7d54. It holds jobs of unregistered tasks, and
the headers of jobs.

`stored/format-10-killed.tar.gz` was written by 63f249c8. It holds the due times of long retries,
jobs that were cancelled without a slot, and the rules that tasks have declared.

`stored/format-11-killed.tar.gz` was written by d0393870. It holds invocations with caps on their
attempts and retention, and conditional updates of schedules.

`stored/format-12-killed.tar.gz` was written by e1d378a0. It holds failed jobs.

`stored/format-13-killed.tar.gz` was written by 034b221d, and its cluster is on hold. It holds
retries, reservations, postponed calls, and promises that expire.
"""

from __future__ import annotations

import json
import shutil
import tarfile
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import datetime
from pathlib import Path
from typing import Any, Final
from urllib.request import Request, urlopen

import pytest

from restate_node.types.data_format import OLDEST_PEER_FORMAT, Format
from restate_node.wire.journal_files import read_journals
from tests.process.node_processes import NodeProcess, end, eventually, http
from tests.waiting import WAIT_S_MAX

pytestmark = pytest.mark.process

STORED: Final = Path(__file__).parent / "stored"
KEYS: Final = 20
WAITING: Final = {"door": "suspended", "paused": "paused", "waiting": "pending"}
"""Invocations that go on only when a client or an operator acts, and their statuses."""
DUE: Final = ("year", "scheduled")
"""Invocations that go on by themselves in December 2027: their status depends on the date."""
DEFINITION: Final = ("target", "body", "scope", "cron", "every", "time_zone", "jitter", "overlap")


def unpack(name: str, directory: Path) -> None:
    with tarfile.open(STORED / f"{name}.tar.gz") as archive:
        archive.extraction_filter = getattr(tarfile, "data_filter", None)  # since Python 3.11.4
        archive.extractall(directory)


@contextmanager
def started(
    name: str, tmp_path: Path, *keys: str, without: str = "", node_name: str = "n1"
) -> Iterator[NodeProcess]:
    """A node of this release on a copy of the directory."""
    unpack(name, tmp_path)
    if without:
        shutil.rmtree(tmp_path / without)
    node = NodeProcess(tmp_path, node_name, [*keys, "default-num-partitions = 4"])
    try:
        yield node.start().wait_ready()
    finally:
        end([node])


@pytest.fixture(params=["format-1-stopped", "format-1-killed"])
def opened(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[NodeProcess]:
    with started(request.param, tmp_path, 'cluster-name = "data-v1"') as node:
        yield node


def query(node: NodeProcess, sql: str) -> list[dict[str, Any]]:
    """Run the query and return its rows, once all partitions have a leader."""

    def rows() -> tuple[list[dict[str, Any]]] | None:
        headers = {"content-type": "application/json", "accept": "application/json"}
        body = json.dumps({"query": sql}).encode()
        try:
            with urlopen(
                Request(f"{node.admin}/query", body, headers), timeout=WAIT_S_MAX
            ) as answer:
                return (json.loads(answer.read())["rows"],)
        except OSError:
            return None

    return eventually(rows, 60, sql, [node])[0]


@pytest.mark.slow_after(1)
@pytest.mark.medium
def test_everything_of_format_1_is_there(opened: NodeProcess) -> None:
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


@pytest.mark.slow_after(1)
@pytest.mark.medium
@pytest.mark.parametrize(
    ("name", "without"), [("format-2-stopped", ""), ("format-2-killed", "data/n1/db")]
)
def test_everything_of_format_2_is_there(tmp_path: Path, name: str, without: str) -> None:
    """Goal: the same for release 0.2.0, from its stores, and from its snapshots and log. How: as
    above. The node runs no handlers, so nothing changes meanwhile.
    """
    keys = (
        'cluster-name = "data-v2"',
        "worker.disable-scheduler = true",
        f'worker.snapshots.destination = "{(tmp_path / "snapshots").as_uri()}"',
    )
    with started(name, tmp_path, *keys, without=without) as node:
        check_format_2(node, json.loads((tmp_path / "expected.json").read_text("utf-8")))


def check_format_2(node: NodeProcess, expected: dict[str, Any]) -> None:
    """The node has everything that the directories of format 2 had."""
    rows = query(node, "SELECT id, status FROM sys_invocation")
    status = {row["id"]: row["status"] for row in rows}
    assert status.keys() >= set(expected["invocations"])
    assert {status[one] for one in expected["completed"]} == {"completed"}
    assert {name: status[expected[name]] for name in WAITING} == WAITING
    assert {status[one] for one in (*expected["narrow"][1:], *expected["halted"])} == {"pending"}
    rules = {row["pattern"]: row for row in query(node, "SELECT * FROM sys_rules")}
    assert all(rule.items() <= rules[rule["pattern"]].items() for rule in expected["rules"])
    for schedule in expected["schedules"]:
        found = json.loads(http(f"{node.admin}/schedules/{schedule['name']}")[1])
        assert [found.get(key) for key in DEFINITION] == [schedule.get(key) for key in DEFINITION]
    scoped = query(node, "SELECT value_utf8 FROM state WHERE service_key = 'same'")
    assert {'"in None"', '"in acme"', '"in other"'} <= {row["value_utf8"] for row in scoped}
    code, large = http(f"{node.ingress}/restate/invocation/Work/large/pieces/attach")
    parts = (f"result {number:07}".ljust(8192, ".") for number in range(256))
    assert (code, json.loads(large)) == (200, "".join(parts))


@pytest.mark.medium
def test_everything_of_format_3_is_there(tmp_path: Path) -> None:
    """Goal: the same for release 0.3.0. How: as above, with both members."""
    keys = ('cluster-name = "data-v3"', "members = 2", "worker.disable-scheduler = true")
    with started("format-3-killed", tmp_path, *keys) as node:
        check_format_3(node, json.loads((tmp_path / "expected.json").read_text("utf-8")))


def check_format_3(node: NodeProcess, expected: dict[str, Any]) -> None:
    """The node has everything that the directory of format 3 had."""
    rows = {row["id"]: row for row in query(node, "SELECT * FROM sys_invocation")}
    assert rows.keys() >= set(expected["invocations"])
    assert {rows[one]["status"] for one in expected["completed"]} == {"completed"}
    for callee in expected["callees"]:
        assert callee.items() <= rows[callee["id"]].items()
    for one in expected["operated"].values():
        assert rows[one["id"]]["last_operation_by"] == one["last_operation_by"]
    rules = {row["pattern"]: row for row in query(node, "SELECT * FROM sys_rules")}
    assert all(rule.items() <= rules[rule["pattern"]].items() for rule in expected["rules"])
    for schedule in expected["schedules"]:
        found = json.loads(http(f"{node.admin}/schedules/{schedule['name']}")[1])
        assert all(schedule.get(key) in (None, found.get(key)) for key in DEFINITION)


@pytest.mark.slow_after(1)
@pytest.mark.medium
@pytest.mark.parametrize("without", ["", "data/embedded/db"])
def test_everything_of_format_4_is_there(tmp_path: Path, without: str) -> None:
    """Goal: the same for release 0.4.0, from its stores, and from its log. How: as above."""
    held = "worker.disable-scheduler = true"
    with started("format-4-killed", tmp_path, held, without=without, node_name="embedded") as node:
        expected = json.loads((tmp_path / "expected.json").read_text("utf-8"))
        rows = {row["id"]: row for row in query(node, "SELECT * FROM sys_invocation")}
        assert rows.keys() >= set(expected["invocations"])
        for row in rows.values():
            row["operations_json"] = json.loads(row.get("operations_json") or "null")
        for name, former in expected["rows"].items():
            assert {column: rows[former["id"]].get(column) for column in former} == former, name
        counts = f"SELECT failure_count FROM sys_journal_events WHERE id = '{expected['stubborn']}'"
        assert query(node, counts)[0] == {"failure_count": 3}
        hooks = query(node, "SELECT * FROM state WHERE service_name = 'Alerts'")
        events = {row["service_key"]: json.loads(row["value_utf8"]) for row in hooks}
        assert events == expected["delivered"]
    with (tmp_path / "misfit.journal").open("rb") as file:
        assert [str(journal.target) for journal in read_journals(file)] == ["Fragile/change"]


@pytest.mark.slow_after(1)
@pytest.mark.medium
@pytest.mark.parametrize("without", ["", "data/one/db"])
def test_everything_of_format_5_is_there(tmp_path: Path, without: str) -> None:
    """Goal: the same for release 0.5.0. How: as above."""
    held = "worker.disable-scheduler = true"
    with started("format-5-killed", tmp_path, held, without=without, node_name="one") as node:
        expected = json.loads((tmp_path / "expected.json").read_text("utf-8"))
        rows = {row["id"]: row for row in query(node, "SELECT * FROM sys_invocation")}
        assert rows.keys() >= set(expected["invocations"])
        for name, former in expected["rows"].items():
            row = rows[expected["ids"][name]]
            for column in former.keys() - {"operations_json"}:
                assert row.get(column) == former[column], name
        deployments = {row["id"] for row in query(node, "SELECT id FROM sys_deployment")}
        assert deployments >= {version["deployment"] for version in expected["versions"]}


@pytest.mark.slow_after(1)
@pytest.mark.medium
@pytest.mark.parametrize("without", ["", "data/one/db"])
def test_everything_of_format_6_is_there(tmp_path: Path, without: str) -> None:
    """Goal: the same for release 0.6.0. How: as above."""
    held = "worker.disable-scheduler = true"
    with started("format-6-killed", tmp_path, held, without=without, node_name="one") as node:
        expected = json.loads((tmp_path / "expected.json").read_text("utf-8"))
        rows = {row["id"]: row for row in query(node, "SELECT * FROM sys_invocation")}
        assert rows.keys() >= set(expected["invocations"])
        for name, former in expected["rows"].items():
            row = rows[expected["ids"][name]]
            assert {column: row.get(column) for column in former} == former, name
        versions = json.loads(http(f"{node.admin}/workers")[1])["versions"]
        for former in expected["versions"]:
            assert any(former.items() <= version.items() for version in versions), former


@pytest.mark.slow_after(1)
@pytest.mark.medium
@pytest.mark.parametrize("without", ["", "data/one/db"])
def test_everything_of_format_7_is_there(tmp_path: Path, without: str) -> None:
    """Goal: the same for release 0.7.0. How: as above."""
    with started("format-7-killed", tmp_path, without=without, node_name="one") as node:
        expected = json.loads((tmp_path / "expected.json").read_text("utf-8"))
        rows = query(node, "SELECT service_key, value_length FROM state WHERE service_name = 'Box'")
        sizes = {row["service_key"]: row["value_length"] - len('""') for row in rows}
        assert sizes == {key: size for key, size in expected["sizes"].items() if size}
        entries = {
            (row["id"], row["index"]): row for row in query(node, "SELECT * FROM sys_journal")
        }
        for former in expected["journals"]:
            assert former.items() <= entries[former["id"], former["index"]].items()


@pytest.mark.parametrize("without", ["", pytest.param("data/one/db", marks=pytest.mark.slow)])
def test_everything_of_format_8_is_there(tmp_path: Path, without: str) -> None:
    """Goal: the same for release 0.8.0. How: as above."""
    held = "worker.disable-scheduler = true"
    with started("format-8-killed", tmp_path, held, without=without, node_name="one") as node:
        expected = json.loads((tmp_path / "expected.json").read_text("utf-8"))
        rows = query(node, "SELECT id FROM sys_invocation")
        assert {row["id"] for row in rows} >= {*expected["invocations"], *expected["children"]}
        for name, status in expected["statuses"].items():
            path = f"/restate/invocation/{expected['ids'][name]}/status?job=true"
            assert json.loads(http(node.ingress + path)[1])["job"] == status, name
        rules = {row["pattern"]: row for row in query(node, "SELECT * FROM sys_rules")}
        assert all(rule.items() <= rules[rule["pattern"]].items() for rule in expected["rules"])
        (schedule,) = expected["schedules"]
        found = json.loads(http(f"{node.admin}/schedules/{schedule['name']}")[1])
        assert all(schedule.get(key) in (None, found.get(key)) for key in DEFINITION)


@pytest.mark.slow_after(1)
@pytest.mark.medium
@pytest.mark.parametrize("without", ["", "data/one/db"])
def test_everything_of_format_9_is_there(tmp_path: Path, without: str) -> None:
    """Goal: the same for release 0.9.0. How: as above."""
    held = "worker.disable-scheduler = true"
    with started("format-9-killed", tmp_path, held, without=without, node_name="one") as node:
        expected = json.loads((tmp_path / "expected.json").read_text("utf-8"))
        rows = {row["id"]: row for row in query(node, "SELECT * FROM sys_invocation")}
        assert rows.keys() >= {*expected["invocations"], *expected["children"]}
        for name, status in expected["statuses"].items():
            path = f"/restate/invocation/{expected['ids'][name]}/status?job=true"
            assert json.loads(http(node.ingress + path)[1])["job"] == status, name
        assert all(job.items() <= rows[job["id"]].items() for job in expected["early"])
        assert rows[expected["ids"]["django"]]["job_name"] == "shop.mail"


@pytest.mark.slow_after(1)
@pytest.mark.medium
@pytest.mark.parametrize("without", ["", "data/one/db"])
def test_everything_of_format_10_is_there(tmp_path: Path, without: str) -> None:
    """Goal: the same for release 0.10.0. How: as above, but the node runs its invocations."""
    with started("format-10-killed", tmp_path, without=without, node_name="one") as node:
        expected = json.loads((tmp_path / "expected.json").read_text("utf-8"))
        ids = expected["ids"]

        def rows_with_retries() -> dict[str, dict[str, Any]] | None:
            """A run shows its due time once the leader has started it."""
            rows = {row["id"]: row for row in query(node, "SELECT * FROM sys_invocation")}
            is_shown = all(rows[ids[name]].get("next_retry_at") for name in expected["due"])
            return rows if is_shown else None

        rows = eventually(rows_with_retries, 60, "the due times", [node])
        assert rows.keys() >= set(expected["invocations"])
        for name, due_s in expected["due"].items():
            shown = datetime.fromisoformat(rows[ids[name]]["next_retry_at"])
            assert shown.timestamp() == pytest.approx(due_s, abs=1), name
        for name, end_of_job in expected["ends"].items():
            row = rows[ids[name]]
            assert [row["status"], row["stop_reason"], row["completed_at"]] == end_of_job, name
        rules = {row["pattern"]: row for row in query(node, "SELECT * FROM sys_rules")}
        assert all(rule.items() <= rules[name].items() for name, rule in expected["rules"].items())


@pytest.mark.slow_after(1)
@pytest.mark.medium
@pytest.mark.parametrize("without", ["", "data/one/db"])
def test_everything_of_format_11_is_there(tmp_path: Path, without: str) -> None:
    """Goal: the same for release 0.11.0. How: as above."""
    held = "worker.disable-scheduler = true"
    with started("format-11-killed", tmp_path, held, without=without, node_name="one") as node:
        expected = json.loads((tmp_path / "expected.json").read_text("utf-8"))
        rows = {row["id"]: row for row in query(node, "SELECT * FROM sys_invocation")}
        for invocation, former in expected["rows"].items():
            if former["status"] not in ("paused", "completed"):
                del former["status"]  # It depends on what the leader has started so far.
            assert former.items() <= rows[invocation].items()
        for name, schedule in expected["schedules"].items():
            found = json.loads(http(f"{node.admin}/schedules/{name}")[1])
            assert all(schedule.get(key) in (None, found.get(key)) for key in DEFINITION)


@pytest.mark.slow_after(1)
@pytest.mark.medium
@pytest.mark.parametrize("without", ["", "data/one/db"])
def test_everything_of_format_12_is_there(tmp_path: Path, without: str) -> None:
    """Goal: the same for release 0.14.0. How: as above, with the rows that never expire."""
    held = "worker.disable-scheduler = true"
    with started("format-12-killed", tmp_path, held, without=without, node_name="one") as node:
        expected = json.loads((tmp_path / "expected.json").read_text("utf-8"))
        rows = {row["id"]: row for row in query(node, "SELECT * FROM sys_invocation")}
        assert {id for id, row in rows.items() if row["status"] != "completed"} == {
            *expected["open"]
        }
        assert rows[expected["ids"]["refused"]]["completion_result"] == "failure"
        assert rows[expected["ids"]["large"]]["completion_result"] == "success"


@pytest.mark.medium
@pytest.mark.parametrize("without", ["", "data/one/db"])
def test_everything_of_format_13_is_there(tmp_path: Path, without: str) -> None:
    """Goal: the same for release 0.15.0. How: as above, with the journals of its retries."""
    with started("format-13-killed", tmp_path, without=without, node_name="one") as node:
        expected = json.loads((tmp_path / "expected.json").read_text("utf-8"))
        rows = {row["id"]: row for row in query(node, "SELECT * FROM sys_invocation")}
        for invocation, outcome in expected["outcomes"].items():
            for column in ("completion_result", "completion_failure"):
                assert rows[invocation].get(column) == outcome.get(column), invocation
        for invocation, postponed in expected["postponed"].items():
            assert postponed.items() <= rows[invocation].items()
        entries = query(node, "SELECT id, entry_type FROM sys_journal ORDER BY id, index")
        for invocation, journal in expected["journals"].items():
            kinds = [one["entry_type"] for one in entries if one["id"] == invocation]
            assert [kind.replace(" ", "") for kind in kinds] == journal.split(), invocation
        promises = {
            f"{row['service_name']}/{row['service_key']} {row['key']} "
            f"{row.get('completion_success_value_utf8')}"
            for row in query(node, "SELECT * FROM sys_promise")
        }
        assert promises >= set(expected["promises"])
        rules = {row["pattern"]: row for row in query(node, "SELECT * FROM sys_rules")}
        assert all(rule.items() <= rules[rule["pattern"]].items() for rule in expected["rules"])


@pytest.mark.slow
@pytest.mark.parametrize("number", range(9, OLDEST_PEER_FORMAT + 1))
def test_logs_are_printed_as_json(tmp_path: Path, number: int) -> None:
    """Goal: `logs read` shows each record that a release has written. How: whole logs."""
    held = "worker.disable-scheduler = true", 'worker.trim-delay-interval = "1h"'
    with started(f"format-{number}-killed", tmp_path, *held, node_name="one") as node:
        query(node, "SELECT count(*) FROM sys_invocation")
        for log in "01":
            records = node.ctl_json("logs", "read", log)["records"]
            assert records and "unreadable" not in {record["type"] for record in records}


def test_each_released_format_has_a_directory() -> None:
    """Goal: no release is left without the tests above. How: compare releases and archives."""
    stored = {int(path.name.split("-")[1]) for path in STORED.glob("format-*-killed.tar.gz")}
    assert stored == {one for one in Format if one <= OLDEST_PEER_FORMAT}
