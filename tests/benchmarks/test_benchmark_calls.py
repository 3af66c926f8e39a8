"""The benchmark of durable calls."""

from __future__ import annotations

import asyncio
import json
import subprocess
import sys
import zlib
from contextlib import closing
from pathlib import Path
from urllib.request import Request, urlopen

import pytest

from benchmarks.calls import applications
from benchmarks.calls.call_load import CallRound, caller_of
from benchmarks.calls.cases import Case, all_cases, as_markdown
from benchmarks.calls.command import main
from benchmarks.calls.duplex_service import duplex_service
from benchmarks.calls.workloads import FANOUT, LARGE_BYTES, STEPS, WORKLOADS
from benchmarks.common.processes import free_ports
from tests.process.node_processes import PROGRAMS, NodeProcess, end

JSON = {"accept": "application/json"}


def test_ratios_compare_the_same_round() -> None:
    """Goal: a drift of the machine does not change a ratio. How: rounds that become slower."""
    ours = [CallRound(rate, 1, 2, 0) for rate in (4000, 2000, 1500)]
    theirs = [CallRound(rate, 1, 2, 0.5) for rate in (2000, 1000, 500)]
    rows = Case(64, ours, theirs).rows()
    rates = ["2,000 (1,500–4,000)", "1,000 (500–2,000)", "2.00 (2.00–3.00)"]
    assert [row[2] for row in rows] == rates
    assert [row[-1] for row in rows] == ["", "0.50 (0.50–0.50)", ""]


def test_a_row_of_the_manual() -> None:
    """Goal: the table can be pasted. How: one case, alone and beside another server."""
    ours, theirs = [CallRound(1500, 42.04, 60, 0.7, 147)], [CallRound(1000, 64, 90, 1.35, 259)]
    lines = as_markdown([Case(64, ours, theirs, "steps", members=2)]).splitlines()
    assert lines[1:3] == [
        "|---|---|---|---|---|---|---|",
        "| 2 members: 3 steps | 64 | 1,500 / 1,000 | 1.50 (1.50–1.50) | 42.0 / 64.0 | 0.70 / 1.35 "
        "| 147 / 259 |",
    ]
    assert "| 3 steps | 1 | 1,500 | 42.0 |" in as_markdown([Case(1, ours, workload="steps")])


def test_a_disturbed_row_is_named() -> None:
    """Goal: a quiet server hides nothing. How: a row whose other server was disturbed."""
    quiet, loud = (CallRound(1, 1, 1, 1, others_share=share) for share in (0.01, 0.2))
    cases = [Case(1, [quiet], [quiet], "steps"), Case(64, [quiet], [loud], "steps")]
    assert as_markdown(cases).endswith("CPU time in: 3 steps, 64 in flight (20.0 %)")


@pytest.mark.parametrize(("name", "gains"), [("large", False), ("repeated", True)])
def test_only_the_repeated_payload_repeats(name: str, gains: bool) -> None:
    """Goal: no server gains from earlier calls. How: compress with another call as dictionary."""
    first, second = (WORKLOADS[name].next_body() for _ in range(2))
    assert len(json.loads(second).removeprefix("large ")) == LARGE_BYTES
    compressor = zlib.compressobj(zdict=first[:20_000])
    compressed = compressor.compress(second[:20_000]) + compressor.flush()
    assert (len(compressed) < 0.74 * 20_000) == gains  # Random base64 shrinks by a quarter.


def test_the_table_has_each_workload() -> None:
    """Goal: `--all WORKLOAD` always selects a row."""
    assert {case.workload for case in all_cases()} == {*WORKLOADS, "restart"}


@pytest.mark.slow
@pytest.mark.process
def test_the_whole_table() -> None:
    """Goal: the command of the manual prints each row. How: one very short round."""
    command = [sys.executable, "-m", "benchmarks.calls", "--all", "--partitions", "2"]
    command += ["--rounds", "1", "--seconds", "0.1"]
    done = subprocess.run(command, capture_output=True, text=True, timeout=600)
    assert done.returncode == 0, done.stderr
    titles = [line.split(" | ")[0] for line in done.stdout.splitlines()[2:-2]]
    assert titles == [f"| {case.title}" for case in all_cases()]


@pytest.mark.parametrize(
    ("arguments", "remedy"),
    [
        ("--vs dbos", "add --sdk"),
        ("--sdk --vs restate-server", "give --vs dbos"),
        ("--sdk --postgres postgresql:///a", "add --sdk --vs dbos"),
        ("--vs celery", "add --sdk"),
        ("--sdk --jobs 5", "--vs celery, and at least one job"),
        ("--sdk --all", "omit --all"),
        ("--all --in-flight 3", "omit --in-flight"),
        ("--partitions 0", "--partitions must be above 0"),
    ],
)
def test_options_that_conflict(
    arguments: str, remedy: str, capsys: pytest.CaptureFixture[str]
) -> None:
    """Goal: no option is silently ignored. How: a table."""
    with pytest.raises(SystemExit):
        main(arguments.split())
    assert capsys.readouterr().err.endswith(f"{remedy}\n")


def test_each_column_compares_with_the_better_dbos() -> None:
    """Goal: the ratios do not flatter us. How: one form has twice the figures of the other."""
    values = dict(zip([applications.EMBEDDED, *applications.DBOS_FORMS], (1, 2, 4), strict=True))
    found = {name: {key: [value] for key in applications.COLUMNS} for name, value in values.items()}
    last_row = applications.as_markdown(found).splitlines()[-3]
    assert last_row.split(" | ")[1:3] == ["0.50 (0.50–0.50)", "0.25 (0.25–0.25)"]


NEEDS_DBOS = pytest.mark.needs("dbos", "postgresql")


@pytest.mark.slow
@pytest.mark.process
@pytest.mark.parametrize("other", ["", pytest.param("--vs dbos", marks=NEEDS_DBOS)])
def test_applications(other: str) -> None:
    """Goal: each set-up starts twice and serves calls. How: one very short round."""
    command = [sys.executable, "-m", "benchmarks.calls", "--sdk", "--json", *other.split()]
    command += ["--rounds", "1", "--seconds", "0.3"]
    done = subprocess.run(command, capture_output=True, text=True, timeout=600)
    assert done.returncode == 0, done.stderr
    set_ups = json.loads(done.stdout)["set_ups"]
    assert len(set_ups) == (6 if other else 4)
    assert all(found[key][0] > 0 for found in set_ups.values() for key in applications.COLUMNS)


@pytest.mark.slow
@pytest.mark.process
@pytest.mark.needs("celery", "redis-server")
def test_jobs() -> None:
    """Goal: both queues run all jobs. How: one round of twenty."""
    command = [sys.executable, "-m", "benchmarks.calls", "--sdk", "--vs", "celery"]
    command += ["--rounds", "1", "--jobs", "20"]
    done = subprocess.run(command, capture_output=True, text=True, timeout=600)
    assert done.returncode == 0, done.stderr
    assert done.stdout.count("| Tasks / Celery |") == 4


@pytest.mark.slow
@pytest.mark.process
def test_job_backlog() -> None:
    """Goal: the job of each deploy runs. How: one round, behind twenty jobs."""
    command = [sys.executable, "-m", "benchmarks.job_backlog", "--rounds", "1", "--jobs", "20"]
    assert "| 20 |" in subprocess.check_output(command, text=True, timeout=600)


@pytest.mark.slow
@pytest.mark.process
def test_idle_workers() -> None:
    """Goal: both kinds connect, and are measured. How: few workers, for a short time."""
    command = [
        sys.executable,
        "-m",
        "benchmarks.idle_workers",
        "--workers",
        "3",
        "--seconds",
        "0.5",
    ]
    done = subprocess.run(command, capture_output=True, text=True, timeout=600)
    assert done.returncode == 0, done.stderr
    assert "| 3 links |" in done.stdout and "| 3 tunnels |" in done.stdout


@pytest.mark.slow
@pytest.mark.process
def test_a_running_node_beside_another_server(tmp_path: Path) -> None:
    """Goal: the benchmark runs as its page shows. How: one short round with all its options."""
    node, plot = NodeProcess(tmp_path, "ours", ["default-num-partitions = 1"]), tmp_path / "a.svg"
    command = [sys.executable, "-m", "benchmarks.calls", "--json", "--plot", plot]
    command += ["--rounds", "1", "--seconds", "0.2", "--in-flight", "4"]
    command += ["--running", node.ingress, node.admin, "--vs", PROGRAMS / "restate-node"]
    try:
        node.start().wait_ready()
        done = subprocess.run(command, capture_output=True, text=True, timeout=300)
    finally:
        end([node])
    assert done.returncode == 0, done.stderr
    (case,) = json.loads(done.stdout)["cases"]
    assert case["ours"][0]["calls_per_s"] > 0 and case["theirs"][0]["calls_per_s"] > 0
    assert "Calls per second" in plot.read_text()


@pytest.mark.slow
@pytest.mark.process
def test_the_workloads_do_what_the_manual_says(tmp_path: Path) -> None:
    """Goal: the figures are of real work. How: one call of each, and the journals of a node."""
    node = NodeProcess(tmp_path, "ours", ["default-num-partitions = 1"])

    async def post(url: str, path: str, body: bytes) -> bytes:
        with closing(caller_of(url)) as caller:
            status, answer = await caller.post(path, body)
        assert status in (200, 201, 202), answer
        return answer

    async def call_each() -> None:
        async with duplex_service(*free_ports(1)) as uri:
            await post(node.admin, "/deployments", json.dumps({"uri": uri}).encode())
            answers = {
                name: await post(node.ingress, workload.next_path(), workload.next_body())
                for name, workload in WORKLOADS.items()
                if name != "noop"
            }
        assert len(answers.pop("large")) == len(answers.pop("repeated")) == LARGE_BYTES + 2
        assert json.loads(answers.pop("delayed"))["status"] == "Accepted"
        assert set(answers.values()) == {b'"done"'}

    try:
        node.start().wait_ready()
        asyncio.run(call_each())
        query = {"query": "SELECT entry_type, count(*) AS n FROM sys_journal GROUP BY 1"}
        with urlopen(Request(f"{node.admin}/query", json.dumps(query).encode(), JSON)) as answer:
            rows = json.load(answer)["rows"]
    finally:
        end([node])
    counts = {row["entry_type"]: row["n"] for row in rows}
    wanted = {"Run": 2 * STEPS + 9 + 1000 + 2, "SetState": 3, "Call": 2 + FANOUT}
    wanted["Output"] = 10 + wanted["Call"]
    assert {name: counts[f"Command: {name}"] for name in wanted} == wanted


@pytest.mark.slow
@pytest.mark.process
@pytest.mark.parametrize("other", ["", pytest.param("--vs dbos", marks=NEEDS_DBOS)])
def test_streams(other: str) -> None:
    """Goal: each set-up delivers all words, and has its row. How: one round of two agents."""
    command = [sys.executable, "-m", "benchmarks.calls", "--sdk", "--streams", "2", *other.split()]
    command += ["--rounds", "1", "--seconds", "0.3"]
    done = subprocess.run(command, capture_output=True, text=True, timeout=600)
    assert done.returncode == 0, done.stderr
    assert "| embedded node |" in done.stdout and ("| DBOS |" in done.stdout) == bool(other)
