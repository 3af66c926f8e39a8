"""The backend for Django's tasks, its worker, and our own tasks beside them."""

from __future__ import annotations

import os
import shutil
from pathlib import Path

import pytest

from tests.embedding.embedded_nodes import output_of, restatectl, running
from tests.ports import HOST, free_ports
from tests.process.node_processes import NodeProcess, end
from tests.process.released import unpack_release

pytestmark = pytest.mark.process


@pytest.fixture
def env(directory: Path) -> dict[str, str]:
    settings = {"DJANGO_SETTINGS_MODULE": "tests.tasks.library.settings"}
    return os.environ | settings | {"LIBRARY_HOME": str(directory.parent)}


@pytest.mark.medium
async def test_a_site_that_is_its_own_worker(env: dict[str, str]) -> None:
    """Goal: tasks run, wait for their code, close connections, and reach Sentry and the log once.
    How: `library.alone` asserts each but the last.
    """
    code, printed = await output_of("-m", "tests.tasks.library.alone", env=env)
    assert code == 0, printed
    assert printed.count("Traceback") == printed.count("library.tasks.fail inv_") == 1


@pytest.mark.medium
async def test_a_site_whose_cluster_is_down(env: dict[str, str]) -> None:
    """Goal: threads share one attempt, and `request_timeout_s` ends it. How: `library.outage`."""
    address = f"http://{HOST}:{free_ports(1)[0]}"
    code, printed = await output_of("-m", "tests.tasks.library.outage", address, env=env)
    assert code == 0, printed


@pytest.mark.slow
async def test_a_site_and_its_worker(directory: Path, env: dict[str, str]) -> None:
    """Goal: results, failures, deferring and the ORM work. How: `library.walk` asserts each."""
    assert (await output_of("-m", "django", "migrate", env=env))[0] == 0
    flags = "--concurrency=4", "--no-job-log"
    async with running("-m", "django", "restate_worker", *flags, env=env) as worker:
        assert worker.stdout is not None
        assert b"serving" in await worker.stdout.readline()
        assert await output_of("-m", "tests.tasks.library.walk", env=env) == (0, "committed\n")
        listed = await restatectl("--data-dir", directory, "invocations", "list")
        assert "DjangoTasks/slow_mail (tests.tasks.library.tasks.fail)" in listed
        worker.terminate()
        assert b"succeeded" not in await worker.stdout.read()
        assert await worker.wait() == 0


@pytest.mark.slow
@pytest.mark.parametrize("older", ["node", "worker", "site"])
async def test_beside_the_last_release(tmp_path: Path, env: dict[str, str], older: str) -> None:
    """Goal: each part may be upgraded last. How: the walk of 0.8.0, with one part of 0.8.0."""
    files = ("restate_node", "tests/tasks/library")
    tree, (port,) = unpack_release(tmp_path / "old", "0.8.0", files), free_ports(1)
    with (tree / "tests/tasks/library/settings.py").open("a") as settings:
        settings.write('del TASKS["default"]["OPTIONS"]["data_dir"]\n')
        settings.write(f'TASKS["default"]["OPTIONS"]["connect"] = "http://{HOST}:{port}"\n')
    shutil.copytree(tree / "tests", tmp_path / "new/tests")
    homes = dict.fromkeys(("worker", "site"), tmp_path / "new") | {older: tree}
    node = NodeProcess(
        tmp_path, "n1", ["default-num-partitions = 2", f"workers.bind-port = {port}"]
    )
    node.release = homes.get("node")
    try:
        node.start().wait_ready()
        assert (await output_of("-m", "django", "migrate", env=env))[0] == 0
        async with running(
            "-m", "django", "restate_worker", env=env, cwd=homes["worker"]
        ) as worker:
            await worker.stdout.readuntil(b"serving")
            walk = output_of("-m", "tests.tasks.library.walk", env=env, cwd=homes["site"])
            assert await walk == (0, "committed\n")
    finally:
        end([node])
