"""Handlers that exit, steps that outlast their time, and programs that end during a step."""

from __future__ import annotations

import asyncio
import concurrent.futures
import multiprocessing
import os
import signal
import sys
import threading
import time
from pathlib import Path

import pytest
import restate

import restate_node
from tests.embedding import tally_app as handlers
from tests.embedding.embedded_nodes import END_S_MAX, node_has_ended, output_of
from tests.embedding.tally_app import gates, new_app
from tests.waiting import until

pytestmark = pytest.mark.process

ONE_ATTEMPT = restate.InvocationRetryPolicy(max_attempts=1, on_max_attempts="kill")
jobs = restate.Service("Jobs", invocation_retry_policy=ONE_ATTEMPT)
may_end, threads = threading.Event(), list[int]()


def blocking_step() -> str:
    threads.append(threading.get_ident())
    may_end.wait(END_S_MAX)
    return "done"


async def exiting_step() -> None:
    sys.exit(3)


@jobs.handler()
async def export(ctx: restate.Context) -> str:
    return await ctx.run_typed("export", blocking_step)


@jobs.handler()
async def leave(ctx: restate.Context, where: str) -> str:
    if where == "handler":
        sys.exit(3)
    if where != "nowhere":
        await ctx.run_typed("exit", exiting_step if where == "task" else lambda: sys.exit(3))
    return "stayed"


async def await_cancelled() -> None:
    (future := asyncio.Future[None]()).cancel()
    await future


def wait_for_cancelled() -> None:
    (future := concurrent.futures.Future[None]()).cancel()
    future.result()


@jobs.handler()
async def stray(ctx: restate.Context, where: str) -> None:
    if where == "handler":
        await await_cancelled()
    await ctx.run_typed("stray", await_cancelled if where == "task" else wait_for_cancelled)


def end_a_child() -> int | None:
    child = multiprocessing.get_context("fork").Process(target=time.sleep, args=[5])
    child.start()
    child.terminate()
    child.join()
    return child.exitcode


@jobs.handler()
async def fork(ctx: restate.Context) -> list[int | None]:
    return [await ctx.run_typed("fork", end_a_child) for _ in range(5)]


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:.*use of fork:DeprecationWarning")
async def test_what_handlers_do_to_their_process(directory: Path) -> None:
    """Goal: a stray `CancelledError` fails its attempt, and a step can end its child at once.
    How: wait for a cancelled future in three ways; terminate children that have just started.
    """
    async with restate_node.embedded(restate.app([jobs]), directory, concurrency=1) as node:
        for where in ("handler", "task", "thread"):
            with pytest.raises(restate.HttpError) as caught:
                await asyncio.wait_for(node.client.service_call(stray, where), END_S_MAX)
            assert "has raised CancelledError" in str(caught.value.body)
        assert await node.client.service_call(fork, None) == [-signal.SIGTERM] * 5


@pytest.mark.slow
async def test_a_cancelled_block_waits_for_its_thread(directory: Path) -> None:
    """Goal: after Ctrl-C, too, the result is stored. How: cancel the task of a block without
    time to stop, during a plain step.
    """
    threads.clear()
    may_end.clear()

    async def serve() -> None:
        async with restate_node.embedded(restate.app([jobs]), directory, stop_timeout_s=0) as node:
            await node.client.service_send(export, None, idempotency_key="k")
            await asyncio.Event().wait()

    serving = asyncio.create_task(serve())
    await until(lambda: threads)
    serving.cancel()
    asyncio.get_running_loop().call_later(0.3, may_end.set)
    await asyncio.wait([serving])
    assert serving.cancelled() and may_end.is_set()
    async with restate_node.embedded(restate.app([jobs]), directory) as node:
        assert await node.client.service_call(export, None, idempotency_key="k") == "done"
    assert len(threads) == 1


@pytest.mark.slow
async def test_steps_that_exit_or_outlast_their_block(directory: Path) -> None:
    """Goal: `sys.exit` fails one attempt, and a running thread keeps its attempt. How: exit in
    three ways; then leave a block without time to stop, during a plain and an async step.
    """
    threads.clear()
    may_end.clear()
    app = restate.app([jobs, handlers.impatient, handlers.tally])
    async with restate_node.embedded(app, directory, stop_timeout_s=0) as node:
        for where in ("handler", "task", "thread"):
            with pytest.raises(restate.HttpError) as caught:
                await node.client.service_call(leave, where)
            assert "sys.exit(3)" in str(caught.value.body)
        assert await node.client.service_call(leave, "nowhere") == "stayed"
        await node.client.service_send(export, None, idempotency_key="k")
        await node.client.service_send(handlers.once, "cut", idempotency_key="k")
        await until(lambda: threads and "cut" in gates)
        asyncio.get_running_loop().call_later(0.3, may_end.set)
    assert may_end.is_set()
    gates["cut"].set()
    async with restate_node.embedded(app, directory) as node:
        assert await node.client.service_call(export, None, idempotency_key="k") == "done"
        assert await node.client.service_call(handlers.once, "cut", idempotency_key="k") == "cut"
    assert len(threads) == 1


@pytest.mark.slow
async def test_a_signal_lets_the_application_end_first(directory: Path) -> None:
    """Goal: systemd signals both at once. How: the node still stores a step after its signal."""
    async with restate_node.embedded(new_app(), directory) as node:
        call = asyncio.create_task(node.client.service_call(handlers.once, "group"))
        await until(lambda: "group" in gates)
        os.kill(pid := node.pid, signal.SIGTERM)
        assert await node.client.service_call(handlers.say, "still") == "still"
        gates["group"].set()
        assert (await call, node.pid) == ("group", pid)
    await node_has_ended(directory)


@pytest.mark.slow
async def test_a_stopping_node_waits_for_a_leaving_process(directory: Path) -> None:
    """Goal: its step gets all of `stop_timeout_s`. How: while the block ends, a second signal
    ends the node's wait for the application. The step lasts another second.
    """
    threads.clear()
    may_end.clear()
    loop = asyncio.get_running_loop()
    async with restate_node.embedded(restate.app([jobs]), directory, stop_timeout_s=60) as node:
        os.kill(node.pid, signal.SIGTERM)
        await node.client.service_send(export, None, idempotency_key="k")
        await until(lambda: threads)
        loop.call_later(0.3, os.kill, node.pid, signal.SIGTERM)
        loop.call_later(1.3, may_end.set)
    async with restate_node.embedded(restate.app([jobs]), directory) as node:
        assert await node.client.service_call(export, None, idempotency_key="k") == "done"
    assert len(threads) == 1


@pytest.mark.slow
@pytest.mark.parametrize("program", ["ending", "carried_on"])
async def test_the_end_of_the_main_thread(directory: Path, program: str) -> None:
    """Goal: no step meets a closed pool of threads. How: programs that use `start()`."""
    code, printed = await output_of("-m", "tests.embedding.tally_script", program, directory)
    assert (code, printed) == (0, "pool is open\n")
