"""The fork server, from which the processes of jobs with a time limit start."""

from __future__ import annotations

import os
import signal
from pathlib import Path

import psutil
import pytest

import restate_node
from restate_node.tasks import JobFailedError, fork_server
from tests.embedding.embedded_nodes import output_of, running
from tests.tasks import sample_jobs as sample
from tests.tasks.test_on_a_node import is_alive
from tests.waiting import until, whole_lines

pytestmark = pytest.mark.process


def surroundings() -> sample.Surroundings:
    return sample.surroundings.delay().result(timeout_s=120)


@pytest.mark.medium
async def test_a_job_inherits_from_its_worker(directory: Path, tmp_path: Path, monkeypatch) -> None:
    """Goal: jobs share only a server, and see the worker as it is now. How: change the worker."""
    with restate_node.embedded(sample.jobs, directory):
        first, second = surroundings(), surroundings()
        assert (second.server, second.earlier_jobs) == (first.server, 0)
        assert second.random != first.random
        monkeypatch.setenv("TZ", "XYZ-3")
        monkeypatch.chdir(tmp_path)
        third = surroundings()
        assert (third.zone, third.directory) == ("XYZ", str(tmp_path))
        await until(lambda: not is_alive(first.server))


@pytest.mark.medium
async def test_a_job_leaves_no_semaphore_or_directory(directory: Path, tmp_path: Path) -> None:
    """Goal: they do not fill the machine. How: one job returns, and one is killed."""
    (file := tmp_path / "paths").touch()
    with restate_node.embedded(sample.jobs, directory):
        hanging = sample.keep_resources.delay(file, hangs=True)
        await until(lambda: len(whole_lines(file)) == 2)
        assert all(map(os.path.exists, whole_lines(file)))
        sample.keep_resources.delay(file, hangs=False).result(timeout_s=120)
        assert hanging.cancel()
        await until(lambda: not any(map(os.path.exists, whole_lines(file))))


@pytest.mark.slow
async def test_the_death_of_the_server_fails_no_job(directory: Path, tmp_path: Path) -> None:
    """Goal: a running job goes on and can be ended, and a waiting one gets another server. How:
    kill it during a job, and while it has a request.
    """
    (file := tmp_path / "pids").touch()
    with restate_node.embedded(sample.jobs, directory):
        server, hanging = surroundings().server, sample.hang_long.delay(file)
        await until(lambda: whole_lines(file))
        os.kill(server, signal.SIGSTOP)
        waiting = sample.surroundings.delay()
        await until(lambda: waiting.status() == "started")
        os.kill(server, signal.SIGKILL)
        assert waiting.result(timeout_s=120).server != server
        pids = list(map(int, file.read_text().split()))
        assert all(map(is_alive, pids))
        assert hanging.cancel()
        await until(lambda: hanging.status() == "cancelled" and not any(map(is_alive, pids)))


@pytest.mark.slow
async def test_a_server_that_cannot_start(directory: Path, monkeypatch) -> None:
    """Goal: the job does not hang, and the next one runs. How: the interpreter exits at once."""
    with restate_node.embedded(sample.jobs, directory):
        with monkeypatch.context() as patch:
            patch.setenv("ANOTHER", "server")
            patch.setattr(fork_server.sys, "executable", "false")
            with pytest.raises(JobFailedError, match="cannot start"):
                surroundings()
        assert surroundings().earlier_jobs == 0


HOST = """
{first_line}
import os, pathlib, sys, time, restate_node
from tests.tasks import sample_jobs as sample

with restate_node.embedded(sample.jobs, sys.argv[1]):
    jobs = [sample.surroundings.delay() for _ in range(8)]
    [server] = {{job.result().server for job in jobs}}
    if sys.argv[2:]:
        sample.hang_long.delay(pathlib.Path(sys.argv[2]))
        while not os.path.getsize(sys.argv[2]):
            time.sleep(0.05)
        if (fork := os.fork()) == 0:
            time.sleep(999)
        print(server, fork, flush=True)
        time.sleep(999)
print("done")
"""


@pytest.mark.slow
@pytest.mark.parametrize(
    "first_line",
    [
        "from gevent import monkey; monkey.patch_all()",
        "import socket; socket.setdefaulttimeout(30)",
        "import signal; signal.signal(signal.SIGCHLD, signal.SIG_IGN)",
    ],
)
async def test_unusual_hosts(directory: Path, first_line: str) -> None:
    """Goal: their jobs share one server. How: start several at once."""
    code, output = await output_of("-c", HOST.format(first_line=first_line), directory)
    assert (code, output.splitlines()[-1]) == (0, "done"), output


@pytest.mark.slow
@pytest.mark.parametrize("has_server", [True, False])
async def test_a_fork_of_a_dead_worker_keeps_no_job(
    directory: Path, tmp_path: Path, has_server: bool
) -> None:
    """Goal: job and server end with the worker. How: kill it, while a fork has its sockets."""
    (file := tmp_path / "pids").touch()
    async with running("-c", HOST.format(first_line=""), directory, file) as worker:
        server, fork = map(int, (await worker.stdout.readline()).split())
        try:
            if not has_server:
                psutil.Process(server).kill()
            worker.kill()
            pids = [server, *map(int, file.read_text().split())]
            await until(lambda: not any(map(is_alive, pids)))
        finally:
            os.kill(fork, signal.SIGKILL)
