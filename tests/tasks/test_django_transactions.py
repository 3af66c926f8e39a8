"""A job is stored only when the transaction of its caller commits."""

from __future__ import annotations

import pytest

from tests.embedding.embedded_nodes import output_of
from tests.tasks.test_django_backend import env as env

pytestmark = [pytest.mark.process, pytest.mark.medium]


async def test_a_job_waits_for_the_commit(env: dict[str, str]) -> None:
    """Goal: no job misses the rows of its transaction, and none outlives a rollback. How: the
    program asserts this for `enqueue`, `delay` and `delay_on_commit`.
    """
    code, printed = await output_of("-m", "tests.tasks.library.transactions", env=env)
    assert code == 0, printed
