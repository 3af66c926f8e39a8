"""Handlers that exit, steps that outlast their time, and programs that end during a step."""

from __future__ import annotations

import asyncio
import os
import signal
import sys
import threading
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


async def test_steps_that_exit_or_outlast_their_block(directory: Path) -> None:
    """Goal: `sys.exit` fails one attempt, and a running thread keeps its attempt. Method: exit in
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
    """Goal: systemd signals both at once. Method: the node still stores a step after its signal."""
    async with restate_node.embedded(new_app(), directory) as node:
        call = asyncio.create_task(node.client.service_call(handlers.once, "group"))
        await until(lambda: "group" in gates)
        os.kill(pid := node.pid, signal.SIGTERM)
        assert await node.client.service_call(handlers.say, "still") == "still"
        gates["group"].set()
        assert (await call, node.pid) == ("group", pid)
    await asyncio.wait_for(node_has_ended(directory), 4)


@pytest.mark.slow
async def test_a_stopping_node_waits_for_a_leaving_process(directory: Path) -> None:
    """Goal: its step gets all of `stop_timeout_s`. Method: while the block ends, a second signal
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
    """Goal: no step meets a closed pool of threads. Method: programs that use `start()`."""
    code, printed = await output_of("-m", "tests.embedding.tally_script", program, directory)
    assert (code, printed) == (0, "pool is open\n")
