"""The append benchmark finds wrong logs, counts waiting, and runs on each of its worlds."""

from __future__ import annotations

import asyncio
import json
import os
import subprocess
import sys
from contextlib import nullcontext
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import Mock

import pytest
from rich.console import Console

from benchmarks.append import command as append
from benchmarks.append.arguments import parse
from benchmarks.append.cases import CASES, find
from benchmarks.append.cluster import ClusterWorld
from benchmarks.append.cluster_files import CLUSTER_NAME, places, write_configuration
from benchmarks.append.load import FixedRate, make_batches
from benchmarks.append.report import as_json
from benchmarks.append.runner import Effort, run_append_case
from benchmarks.append.world import WorldFailed
from benchmarks.calls import idle
from benchmarks.common import processes
from restate_node.bifrost.errors import AppendFailed
from tests.process.node_processes import eventually
from tests.runtime.authority import Authority

BRIEFLY = ("--seconds", "0.1", "--rounds", "1", "--raw-seconds", "0.05", "--json")


class ListLog:
    """A world with one log in memory. Its reads and acknowledgements may be wrong."""

    description, directory, process_ids = "a list", None, ()

    def __init__(self, returned=lambda bodies: bodies, answer=lambda position: position) -> None:
        self.bodies, self.trims, self.delay_s = [], [], 0.0
        self._returned, self._answer = returned, answer

    async def logs(self, count: int):
        return [self]

    def submit(self, batch, on_committed) -> None:
        self.bodies.append(batch.body)
        answer = self._answer(len(self.bodies))
        asyncio.get_running_loop().call_later(self.delay_s, on_committed, answer)

    async def read(self, first: int):
        yield b"".join(self._returned(self.bodies[max([first, *self.trims]) - 1 :]))

    async def trim(self, before: int) -> None:
        self.trims.append(before)


WRONG_LOGS = {
    "lost": (ListLog(lambda bodies: bodies[:-1]), "not the acknowledged"),
    "doubled": (ListLog(lambda bodies: bodies + bodies[-1:]), "not the acknowledged"),
    "swapped": (ListLog(lambda bodies: bodies[1::-1] + bodies[2:]), "not the acknowledged"),
    "same position": (ListLog(answer=lambda position: position // 2), "the same position"),
    "refused": (
        ListLog(answer=lambda _: AppendFailed("full", maybe_written=False)),
        "failed: full",
    ),
}


@pytest.mark.parametrize("fault", WRONG_LOGS)
async def test_a_wrong_log_gets_no_figures(fault: str) -> None:
    """Goal: the run ends with an error that names the case. How: a table of faults."""
    log, reason = WRONG_LOGS[fault]
    with pytest.raises(WorldFailed, match=f"case 64.*{reason}"):
        await run_append_case([log], find("64"), Effort(0.01, 1, 0), lambda _: None)


@pytest.mark.medium
async def test_the_sustained_case_trims_and_reads_the_rest() -> None:
    """Goal: trimmed records do not count as lost, and the progress ends at 1."""
    log, shares = ListLog(), []
    case = replace(find("sustained"), logs=1, in_flight=4)
    [figures] = await run_append_case([log], case, Effort(0.02, 3, 0), shares.append)
    [one] = figures.rounds
    assert one.records_read_back == len(log.bodies) - log.trims[-1] + 1 < one.records
    assert sum(shares) == pytest.approx(1)


async def test_the_start_of_a_node_does_not_count_as_idle(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Goal: the idle case reports the steady cost, also with short rounds. How: on a fake clock,
    a node takes 2 % of a core, and 5 % more in its first 15 s.
    """
    now = 0.0

    async def sleep(seconds: float) -> None:
        nonlocal now
        now += seconds

    world = Mock(ClusterWorld, description="one node", idle_process_ids=[os.getpid()])
    monkeypatch.setattr(append, "cluster_world", lambda *_: nullcontext(world))
    monkeypatch.setattr(idle, "asyncio", SimpleNamespace(sleep=sleep))
    monkeypatch.setattr(idle, "processor_seconds", lambda _: 0.02 * now + 0.05 * min(now, 15))
    result = await append.measure(parse(["--case", "idle", *BRIEFLY]), tmp_path, Console())
    [row] = json.loads(as_json(result))["cases"]
    assert row["processor_percent"] == pytest.approx(2)


async def test_at_a_fixed_rate_the_wait_for_a_slot_counts() -> None:
    """Goal: no coordinated omission. How: ten appends are due in 10 ms, and each takes as long."""
    log = ListLog()
    log.delay_s = 0.01
    load = await FixedRate([log.submit], 1, make_batches(1, 8), 1000).run(0.01)
    assert load.batches == 10 and load.latencies[-1] > 0.07


def benchmark(*arguments: str) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, "-m", "benchmarks.append", *BRIEFLY, *arguments]
    return subprocess.run(command, capture_output=True, text=True, timeout=280)


def cases_of(*arguments: str) -> list[dict]:
    done = benchmark(*arguments)
    assert done.returncode == 0, done.stderr
    return json.loads(done.stdout)["cases"]


@pytest.mark.slow
@pytest.mark.process
def test_the_case_of_the_readme_runs() -> None:
    """Goal: the first benchmark that a newcomer starts works. How: briefly, on its three nodes."""
    [case] = cases_of("--case", "64")
    assert case["records_read_back"] > 0


@pytest.mark.slow
@pytest.mark.process
@pytest.mark.parametrize(("arguments", "count"), [((), len(CASES)), (("--bare",), 5)])
def test_all_cases_run(arguments: tuple[str, ...], count: int) -> None:
    """Goal: `make bench` works, and reads its records back."""
    cases = cases_of(*arguments)
    assert len(cases) == count
    assert all(case["records_read_back"] for case in cases if "in_flight" in case)


@pytest.mark.slow
@pytest.mark.process
@pytest.mark.parametrize(
    "peer",
    [
        pytest.param("etcd", marks=pytest.mark.needs("etcd")),
        pytest.param("nats", marks=pytest.mark.needs("nats-server")),
    ],
)
def test_a_peer_does_the_same_work(peer: str) -> None:
    """Goal: its client appends, trims and reads."""
    for case in cases_of("--vs", peer, "--case", "client-large", "--case", "sustained"):
        [theirs] = case["peers"].values()
        assert theirs["records_read_back"] > 0


@pytest.mark.slow
@pytest.mark.process
def test_a_secured_cluster_is_left_without_records(tmp_path: Path, monkeypatch) -> None:
    """Goal: `--address` works with a secret and mutual TLS, also after a restart of the node."""
    authority, [place] = Authority(tmp_path), places(processes.free_ports(3))
    certificate, key = authority.sign("node")
    tls = (
        f'[tls]\nmode = "require"\ncert-file = "{certificate}"\nkey-file = "{key}"\n'
        f'ca-files = ["{authority.file}"]\nrequire-client-auth = true\n'
        'allowed-subject-names = ["*"]\n'
    )
    file = write_configuration(tmp_path, place, [place], 1, tables=tls)
    file.write_text(file.read_text().replace("http:", "https:"))
    monkeypatch.setenv("RESTATE_CLUSTER_SECRET", os.urandom(32).hex())
    monkeypatch.setenv("RESTATECTL_TLS_CA", str(authority.file))
    address = place.address.replace("http:", "https:")
    access = ("--address", address, "--tls-cert", certificate, "--tls-key", key)
    arguments = (*access, "--cluster-name", CLUSTER_NAME, "--case", "64")

    def ctl(*words: str) -> subprocess.CompletedProcess[str]:
        program = Path(sys.executable).with_name("restatectl")
        return subprocess.run([program, *access, *words], capture_output=True, text=True)

    for log in (tmp_path / "first.log", tmp_path / "second.log"):
        node = processes.start(["-m", "restate_node.node", "--config", str(file)], log)
        try:
            eventually(lambda log=log: "serving" in log.read_text(), 60, "the node serves")
            assert cases_of(*arguments)[0]["records_read_back"] > 0
            assert "that of a partition" in benchmark(*arguments, "--log", "1").stderr
            described = ctl("logs", "describe", "1000000", "--extra", "--json")
            [chain] = json.loads(described.stdout)["logs"]
            [end] = chain["segments"]  # Only the seal: a segment would block a retirement.
            assert chain["trim_point"] == end["from_lsn"] - 1 > 64
        finally:
            processes.stop([node])
