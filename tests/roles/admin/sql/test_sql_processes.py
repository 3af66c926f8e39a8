"""The processes of queries: how long they stay, and what happens if they end."""

from __future__ import annotations

import asyncio
from collections.abc import Callable

import pytest

from restate_node.roles.admin.sql.engine import QueryEngine, QueryResources
from restate_node.roles.admin.sql.errors import QueryFailed
from restate_node.roles.admin.sql.query_process import SPARE_S, QueryProcesses
from restate_node.runtime.processes import Coprocess
from restate_node.runtime.simulated.processes import SimCoprocess
from restate_node.runtime.task_center import TaskCenter
from restate_node.types.introspection import USER_TABLES
from tests.roles.admin.sql.sql_world import CapturedRows, whole
from tests.worlds import simulated


def silent() -> Coprocess:
    return SimCoprocess(lambda *_: asyncio.sleep(1e9))


def dying() -> Coprocess:
    return SimCoprocess(lambda *_: asyncio.sleep(1))


def missing() -> Coprocess:
    raise OSError("too many open files")


@simulated()
async def test_a_spare_process_stays_for_a_while() -> None:
    """Goal: two queries at a time start no process again, and only one process stays until the node
    stops. How: virtual time.
    """
    processes = QueryProcesses(silent)
    running = asyncio.create_task(processes.run())
    spare, kept = await processes.take(), await processes.take()
    processes.give_back(spare)
    processes.give_back(kept)
    await asyncio.sleep(SPARE_S - 1)
    assert (await processes.take(), await processes.take()) == (kept, spare)
    processes.give_back(spare)
    processes.give_back(kept)
    await asyncio.sleep(2 * SPARE_S)
    assert not spare.is_alive
    assert kept.is_alive
    running.cancel()
    await asyncio.wait([running])
    assert not kept.is_alive


async def test_an_idle_process_that_has_died_is_replaced() -> None:
    """Goal: no query fails for it. How: end the idle process."""
    processes = QueryProcesses(silent)
    first = await processes.take()
    processes.give_back(first)
    await first.close()
    second = await processes.take()
    assert second.is_alive
    await second.close()


@pytest.mark.parametrize(
    ("start", "text"),
    [(silent, "longer than 60 s"), (dying, "too much memory"), (missing, "cannot start: too many")],
)
@simulated()
async def test_a_process_without_an_answer(start: Callable[[], Coprocess], text: str) -> None:
    """Goal: the client gets the cause, and the next query gets the only place. How: table."""
    resources = QueryResources(TaskCenter(), QueryProcesses(start), 0, queries_max=1)
    for _ in range(2):
        with pytest.raises(QueryFailed, match=text):
            await whole(QueryEngine(USER_TABLES, CapturedRows(), resources), "select 1")
