"""Jobs through kills and stops of workers and node."""

from __future__ import annotations

import itertools
import os
import signal
from contextlib import ExitStack, suppress
from pathlib import Path

import psutil
import pytest

import restate_node
from tests.tasks import ledger_jobs
from tests.tasks.test_on_a_node import is_alive, worker_of
from tests.waiting import until, whole_lines

FAULTS = ("kill worker", "stop worker", "kill node", "stop all of a worker", "stop node") * 4
JOBS = "tests.tasks.ledger_jobs:jobs"


@pytest.mark.slow
@pytest.mark.process
async def test_no_job_is_lost_or_doubled(directory: Path, tmp_path: Path) -> None:
    """Goal: each child exists once, no stopped job overlaps its retry, and no process is left.
    How: 20 faults, each while a parent enqueues and a stoppable job runs.
    """
    for name in ("sent", "done", "overlaps", "pids", "parents"):
        (tmp_path / name).touch()

    def lines(name: str) -> list[str]:
        return whole_lines(tmp_path / name)

    def worker_of_parent(batch: int) -> int | None:
        pids = {int(line.split()[0]): int(line.split()[1]) for line in lines("parents")}
        return pids.get(batch)

    with ExitStack() as stack:
        node = stack.enter_context(restate_node.embedded(None, directory))
        workers = [stack.enter_context(worker_of(directory, JOBS)) for _ in range(2)]
        await until(lambda: node.admin("GET", "/services")["services"])
        for batch, fault in enumerate(FAULTS):
            (tmp_path / f"fault-{batch - 1}").touch()
            started = len(lines("pids"))
            ledger_jobs.parent.delay(tmp_path, batch)
            await until(lambda n=batch: worker_of_parent(n))
            await until(lambda n=started: len(lines("pids")) > n)
            number = signal.SIGKILL if fault.startswith("kill") else signal.SIGTERM
            if fault.endswith("node"):
                with suppress(ProcessLookupError):  # An earlier SIGTERM may have ended it just now.
                    os.kill(node.pid, number)
                continue
            pids = [one.pid for one in workers]
            hits_parent = batch % 2 == 0 and worker_of_parent(batch) in pids
            victim = workers.pop(
                pids.index(worker_of_parent(batch)) if hits_parent else _index_of_busy(pids)
            )
            family = psutil.Process(victim.pid).children(recursive=True) if "all" in fault else []
            victim.send_signal(number)
            for process in family:
                with suppress(psutil.NoSuchProcess):
                    process.send_signal(number)
            workers.append(stack.enter_context(worker_of(directory, JOBS)))
        (tmp_path / f"fault-{len(FAULTS) - 1}").touch()
        node.idle(timeout_s=600)
        children = [one for one in node.invocations(limit=1000) if one.handler != "parent"]
        assert not node.invocations(status="failed") and not node.invocations(status="paused")
    pairs = itertools.product(range(len(FAULTS)), range(ledger_jobs.ROWS))
    rows, sent = {f"{batch}.{row}" for batch, row in pairs}, set(lines("sent"))
    assert len(lines("sent")) > len(rows), "no parent has run again"
    assert len(lines("pids")) > len(rows) / 4, "no stoppable job has run again"
    assert sorted(line.split()[0] for line in sent) == sorted(rows)
    assert {one.id for one in children} == {line.split()[1] for line in sent}
    assert (set(lines("done")), lines("overlaps")) == (rows, [])
    assert not list(filter(is_alive, map(int, " ".join(lines("pids")).split())))


def _index_of_busy(pids: list[int]) -> int:
    """The worker with the most descendants has stoppable jobs."""
    counts = [len(psutil.Process(pid).children(recursive=True)) for pid in pids]
    return counts.index(max(counts))
