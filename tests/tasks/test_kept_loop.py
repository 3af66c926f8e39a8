"""An async job that begins in a thread has its loop to itself."""

from __future__ import annotations

import asyncio
import socket
import sqlite3
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import pytest

from restate_node.tasks import kept_loop
from restate_node.tasks.kept_loop import complete, kept_loop_in_thread, run_on_kept_loop
from tests.waiting import until


def run_as_django(work):
    with kept_loop_in_thread() as loop:
        return asyncio.run_coroutine_threadsafe(complete(work), loop).result()


each_way = pytest.mark.parametrize("run", [run_on_kept_loop, run_as_django])


@pytest.fixture(params=["decorator", "django", "process"])
def run_any(request):
    """Each way to run a job on a kept loop."""
    process = kept_loop.ProcessLoop()
    ways = {"decorator": run_on_kept_loop, "django": run_as_django, "process": process.run}
    yield ways[request.param]
    process._runner.close()


@pytest.fixture(autouse=True)
def no_former_loop(monkeypatch):
    monkeypatch.setattr(kept_loop, "_idle", idle := {})
    yield
    for runner in idle.values():
        runner.close()


async def own_loop() -> asyncio.AbstractEventLoop:
    return asyncio.get_running_loop()


@each_way
def test_the_next_job_gets_the_same_loop(run) -> None:
    """Goal: a global client keeps its connections. How: two jobs return their loop."""
    assert run(own_loop()) is run(own_loop())


@each_way
def test_a_job_may_block_for_one_that_has_begun(run) -> None:
    """Goal: no deadlock. How: the first job needs its loop while the second one waits for it."""
    has_begun, is_blocked, has_ended = (threading.Event() for _ in range(3))

    async def child() -> None:
        has_begun.set()
        await asyncio.to_thread(is_blocked.wait)
        has_ended.set()

    async def parent() -> bool:
        is_blocked.set()
        return has_ended.wait(60)

    with ThreadPoolExecutor() as threads:
        threads.submit(run, child())
        has_begun.wait()
        assert run(parent())


@each_way
def test_the_tasks_of_a_job_end_with_it(run) -> None:
    """Goal: a heartbeat does not outlive its job. How: the job leaves a task that never ends."""

    async def job() -> asyncio.Task:
        return asyncio.create_task(asyncio.Event().wait())

    assert run(job()).cancelled()
    assert not run(own_loop()).is_closed()


def test_an_unfinished_generator_keeps_the_loop(run_any) -> None:
    """Goal: it is no task of the job. How: the job returns from within `async for`."""

    async def rows():
        yield asyncio.get_running_loop()

    async def job() -> asyncio.AbstractEventLoop | None:
        async for loop in rows():
            return loop
        return None

    assert run_any(job()) is run_any(job())


def test_a_job_sees_that_a_peer_has_closed_a_connection(run_any) -> None:
    """Goal: a pool hands out no dead connection. How: the peer closes it between two jobs."""
    ours, peer = socket.socketpair()
    reader, writer = run_any(asyncio.open_connection(sock=ours))
    peer.close()

    async def next_job() -> bool:
        is_closed = reader.at_eof()
        writer.close()
        return is_closed

    assert run_any(next_job())


def test_a_job_ends_after_its_work_in_the_executor(run_any) -> None:
    """Goal: as with `asyncio.run`. How: the job leaves a thread that waits for its loop."""
    is_due, has_ended = threading.Event(), threading.Event()

    async def job() -> None:
        loop = asyncio.get_running_loop()
        loop.call_later(0.05, is_due.set)
        loop.run_in_executor(None, lambda: is_due.wait(60) and has_ended.set())

    run_any(job())
    assert has_ended.is_set()


async def time_out(work) -> None:
    with suppress(TimeoutError):
        await asyncio.wait_for(work, 0)


async def cancel_last(work) -> None:
    work.cancel()


@each_way
@pytest.mark.parametrize("give_up", [time_out, cancel_last])
@pytest.mark.parametrize("leaves_task", [False, True], ids=["kept loop", "closed loop"])
def test_a_job_does_not_wait_for_a_thread_that_it_has_given_up(run, give_up, leaves_task) -> None:
    """Goal: its timeout holds, and the thread ends later. How: the thread waits for the job's end.
    Another thread is only left behind, with the task that awaits it.
    """
    has_returned, is_due, threads, ended = threading.Event(), threading.Event(), [], []

    def block(event: threading.Event) -> None:
        threads.append(threading.current_thread())
        event.wait(20)
        ended.append(event)

    async def job() -> list[asyncio.Task]:
        events = [has_returned, *[is_due] * leaves_task]
        tasks = [asyncio.create_task(asyncio.to_thread(block, event)) for event in events]
        await until(lambda: len(threads) == len(events))
        await give_up(tasks[0])
        asyncio.get_running_loop().call_later(0.05, is_due.set)
        return tasks

    run(job())
    assert ended == [is_due] * leaves_task
    has_returned.set()
    for thread in threads:
        thread.join()


def test_a_job_in_a_process_waits_for_a_thread_that_it_has_given_up() -> None:
    """Goal: its time limit covers that thread. How: the thread waits for the job's loop."""
    has_begun, is_due, has_ended = (threading.Event() for _ in range(3))

    def block() -> None:
        has_begun.set()
        is_due.wait(60)
        has_ended.set()

    async def job() -> None:
        work = asyncio.get_running_loop().run_in_executor(None, block)
        has_begun.wait()
        await time_out(work)
        asyncio.get_running_loop().call_later(0.05, is_due.set)

    (process := kept_loop.ProcessLoop()).run(job())
    process._runner.close()
    assert has_ended.is_set()


def test_the_error_of_a_clean_up_is_logged(run_any, caplog) -> None:
    """Goal: as with `asyncio.run`. How: a task that the job leaves raises when it is cancelled."""

    async def heartbeat() -> None:
        try:
            await asyncio.sleep(60)
        finally:
            raise OSError("no database")

    async def job() -> asyncio.Task:
        return asyncio.create_task(heartbeat())

    run_any(job())
    assert "OSError: no database" in caplog.text


def test_a_coroutine_runs_in_the_thread_of_its_decorator() -> None:
    """Goal: it can use what the decorator has opened. How: SQLite checks the thread."""

    async def query(connection: sqlite3.Connection) -> tuple[int]:
        row = connection.execute("select 1").fetchone()
        connection.close()
        return row

    assert run_on_kept_loop(query(sqlite3.connect(":memory:"))) == (1,)
