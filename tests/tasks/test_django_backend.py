"""The backend for Django's tasks, its worker, and our own tasks beside them."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from tests.embedding.embedded_nodes import output_of, running


@pytest.mark.slow
@pytest.mark.process
async def test_a_site_and_its_worker(directory: Path) -> None:
    """Goal: results, failures, deferring and the ORM work. How: `library.walk` asserts each."""
    settings = {"DJANGO_SETTINGS_MODULE": "tests.tasks.library.settings"}
    env = os.environ | settings | {"LIBRARY_HOME": str(directory.parent)}
    assert (await output_of("-m", "django", "migrate", env=env))[0] == 0
    async with running("-m", "django", "restate_worker", "--concurrency=4", env=env) as worker:
        assert worker.stdout is not None
        assert b"serving" in await worker.stdout.readline()
        assert await output_of("-m", "tests.tasks.library.walk", env=env) == (0, "committed\n")
        worker.terminate()
        assert await worker.wait() == 0
