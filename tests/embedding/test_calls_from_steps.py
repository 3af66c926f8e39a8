"""Steps that wait for `node.client`, as shared code of an application does."""

from __future__ import annotations

import asyncio
import threading
from contextlib import suppress
from contextvars import Context
from datetime import timedelta
from pathlib import Path

import pytest
import restate

import restate_node
from restate_node.client.steps.threads import THREADS_MIN, Job, StepThreadPool
from restate_node.embedding import BlockingNode, EmbeddingError

WAIT_S_MAX = 60


def new_app(nodes: list[BlockingNode], callers: int) -> object:
    """So many steps of `outer` send to `inner`, wait for each other, and then call it."""
    nested, together = restate.Service("Nested"), threading.Barrier(callers)

    @nested.handler()
    async def inner(ctx: restate.Context) -> str:
        return await ctx.run_typed("answer", lambda: "answered")

    def call() -> str:
        nodes[0].client.service_send(inner, None)
        together.wait(WAIT_S_MAX)
        try:
            return nodes[0].client.service_call(inner, None)
        except EmbeddingError as error:
            return str(error)

    @nested.handler()
    async def outer(ctx: restate.Context) -> str:
        return await ctx.run_typed("call", call)

    return restate.app([nested])


@pytest.mark.process
@pytest.mark.slow
@pytest.mark.parametrize(
    ("concurrency", "callers", "refused"),
    [(None, THREADS_MIN, 0), (1, 1, 1), (2, 1, 0)],
    ids=["all threads", "the last slot", "a slot is left"],
)
def test_callers_leave_room(
    directory: Path, concurrency: int | None, callers: int, refused: int
) -> None:
    """Goal: no deadlock. How: steps in all threads, or in all slots, call a further step."""
    nodes: list[BlockingNode] = []
    app = new_app(nodes, callers)
    with restate_node.embedded(app, directory, concurrency=concurrency) as node:
        nodes.append(node)
        sent = [
            node.client.generic_send("Nested", "outer", b"", idempotency_key=str(key)).invocation_id
            for key in range(callers)
        ]
        node.idle(WAIT_S_MAX)
        answers = [node.request("GET", f"/restate/invocation/{one}/attach") for one in sent]
    assert answers.count("answered") == callers - refused
    assert sum("no slot of concurrency=1: call through ctx" in one for one in answers) == refused


@pytest.mark.process
@pytest.mark.slow
def test_a_step_uses_the_client_while_the_block_ends(directory: Path) -> None:
    """Goal: it can send, and its call does not hold up the end. How: the step waits until its
    block refuses other threads, and then calls a handler that no process will run.
    """
    late, begun, seen = restate.Service("Late"), threading.Event(), list[str]()

    @late.handler()
    async def callee(ctx: restate.Context) -> None:
        await ctx.sleep(timedelta(days=1))

    def step() -> None:
        begun.set()
        with suppress(EmbeddingError):
            while True:
                Context().run(node.metrics)
        seen.append(node.client.service_send(callee, None).invocation_id)
        try:
            node.client.service_call(callee, None)
        except EmbeddingError as error:
            seen.append(str(error))

    @late.handler()
    async def caller(ctx: restate.Context) -> None:
        await ctx.run_typed("step", step)

    with restate_node.embedded(restate.app([late]), directory, stop_timeout_s=0.2) as node:
        node.client.service_send(caller, None)
        assert begun.wait(WAIT_S_MAX)
    assert seen[0].startswith("inv_") and seen[1].startswith("the process ends")


async def test_a_further_thread_is_only_lent() -> None:
    """Goal: the pool keeps its size. How: fill it, and queue a step during and after a call."""
    pool, gate = StepThreadPool(THREADS_MIN), threading.Event()

    def submit(work) -> Job:
        pool.submit("Shop/run", job := Job(work, lambda _: None))
        return job

    try:
        for _ in range(THREADS_MIN):
            submit(lambda: gate.wait(WAIT_S_MAX))
        lent = submit(str)
        assert lent.thread is None
        with pool.with_one_more():
            assert lent.thread is not None
        late = submit(gate.is_set)
        await lent.result
        assert late.thread is None
    finally:
        gate.set()
    assert await late.result
    pool.close()
    assert await submit(lambda: "after the end").result == "after the end"


@pytest.mark.slow
@pytest.mark.process
async def test_a_thread_hands_work_to_the_loop(directory: Path) -> None:
    """Goal: no deadlock. How: all threads wait for a look-up of the loop, which needs a thread."""
    fetcher, together = restate.Service("Fetcher"), threading.Barrier(THREADS_MIN)
    loop = asyncio.get_running_loop()

    def fetch() -> bool:
        together.wait(WAIT_S_MAX)
        found = asyncio.run_coroutine_threadsafe(loop.getaddrinfo("localhost", 80), loop)
        return bool(found.result(WAIT_S_MAX))

    async def fetch_in_thread() -> bool:
        return await asyncio.to_thread(fetch)

    @fetcher.handler()
    async def get(ctx: restate.Context, is_async: bool) -> bool:
        step = fetch_in_thread if is_async else fetch
        return await ctx.run_typed("fetch", step, restate.RunOptions(max_attempts=1))

    async with restate_node.embedded(restate.app([fetcher]), directory) as node:
        for is_async in (False, True):
            calls = (node.client.service_call(get, is_async) for _ in range(THREADS_MIN))
            assert all(await asyncio.gather(*calls))
