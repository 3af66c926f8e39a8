"""The backend for Django's tasks, its worker, and our own tasks beside them."""

from __future__ import annotations

import os
from pathlib import Path
from types import SimpleNamespace

import pytest

from restate_node.tasks.django import options
from tests.embedding.embedded_nodes import output_of, restatectl, running
from tests.ports import HOST, free_ports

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


@pytest.mark.parametrize("addresses", ["a:1,b:1", ["a:1", "b:1"]])
def test_the_worker_gets_the_addresses_of_the_site(monkeypatch, addresses) -> None:
    """Goal: the worker takes each form that `connect` takes. How: look at its flags."""
    monkeypatch.setattr(options, "settings", SimpleNamespace(SETTINGS_MODULE="shop.settings"))
    flags = options.BackendOptions.of("default", {"connect": addresses, "service": "Shop"})
    assert flags.worker_flags() == ("--connect=a:1,b:1", "--name=shop")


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
