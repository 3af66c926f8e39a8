"""A handler starts only when its step can have a thread, and is never aborted for a backlog."""

from __future__ import annotations

import asyncio
import math
import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from functools import partial

import pytest
import restate
from restate import sessions

import restate_node
from restate_node.client.steps import backpressure
from restate_node.client.steps.threads import THREADS_MIN
from restate_node.protocol.workers.backpressure import FIRST_LIMIT
from tests.waiting import until

pytestmark = pytest.mark.process
medium = pytest.mark.medium
WAIT_S = 60


class Uploads:
    """A handler that removes its file in `finally`. A step with a number waits for `gate`."""

    def __init__(self, gate: threading.Event, *, is_async: bool = False) -> None:
        self._is_async = is_async
        self.starts, self.removed, self.converted = Counter(), set(), []
        self.worker_of = {}
        self._gate = gate

    def app(self, worker: str = ""):
        files = restate.Service("Files")

        def convert(name: str) -> None:
            self.worker_of[name] = worker
            if name.isdecimal():
                self._gate.wait(WAIT_S)
            if name not in self.removed:
                self.converted.append(name)

        @files.handler()
        async def upload(ctx, name: str):
            self.starts[name] += 1
            try:
                work = partial(asyncio.to_thread, convert) if self._is_async else convert
                step = ctx.run_typed("convert", work, restate.RunOptions(type_hint=str), name=name)
                return (await restate.select(done=step, late=ctx.sleep(timedelta(hours=1))))[0]
            finally:
                self.removed.add(name)

        self.upload = upload
        return restate.app([files])

    async def send(self, node, names) -> list[str]:
        sends = (node.client.service_send(self.upload, str(name)) for name in names)
        return [sent.invocation_id for sent in await asyncio.gather(*sends)]


async def are_on_node(node, count: int) -> bool:
    return len(await node.invocations(status="ready")) == count


@pytest.mark.slow
@pytest.mark.parametrize(("quick_jobs", "is_async"), [(0, False), (0, True), (200, False)])
async def test_a_waiting_call_runs_no_code(directory, gate, quick_jobs, is_async):
    """Goal: no `finally` and no timer, in a burst or after it. How: count starts and entries."""
    uploads, count = Uploads(gate, is_async=is_async), 3 * THREADS_MIN
    async with restate_node.embedded(uploads.app(), directory, version="1") as node:
        await uploads.send(node, (f"quick {number}" for number in range(quick_jobs)))
        await node.idle()
        await uploads.send(node, range(count))
        await until(partial(are_on_node, node, count - THREADS_MIN), WAIT_S)
        (later,) = await uploads.send(node, ["later"])
        await until(partial(are_on_node, node, count - THREADS_MIN + 1), WAIT_S)
        query = f"select journal_size from sys_invocation where id = '{later}'"
        rows = (await node.admin("POST", "/query", {"query": query}))["rows"]
        assert len(uploads.starts) == quick_jobs + THREADS_MIN and rows == [{"journal_size": 1}]
        gate.set()
        await node.idle()
    assert set(uploads.starts.values()) == {1} and len(uploads.converted) == len(uploads.starts)


@medium
async def test_a_slow_input_starts_no_further_handler(directory, gate):
    """Goal: it may arrive long after the attempt's head. How: middleware delays the first read."""
    uploads, count = Uploads(gate), 3 * THREADS_MIN
    inner = uploads.app()

    async def app(scope, receive, send):
        await asyncio.sleep(0.05)
        await inner(scope, receive, send)

    async with restate_node.embedded(app, directory, version="1") as node:
        await uploads.send(node, range(count))
        await until(partial(are_on_node, node, count - THREADS_MIN), WAIT_S)
        await until(lambda: len(uploads.worker_of) == THREADS_MIN, WAIT_S)
        assert len(uploads.starts) == THREADS_MIN
        gate.set()


@pytest.mark.slow
@medium
async def test_sessions_that_need_no_thread_all_begin(directory, monkeypatch):
    """Goal: although they report no input. How: a burst that awaits, and no limit for the input."""
    monkeypatch.setattr(backpressure, "INPUT_S_MAX", math.inf)
    chat, begun, count = sessions.SessionObject("Chat", migrations=[]), set(), 3 * THREADS_MIN
    answer = asyncio.Event()

    @chat.handler
    async def ask(ctx: sessions.SessionContext, key: str) -> None:
        begun.add(key)
        await answer.wait()

    async with restate_node.embedded(restate.app([chat]), directory, version="1") as node:
        keys = map(str, range(count))
        await asyncio.gather(*(node.client.object_send(ask, key, key) for key in keys))
        await until(lambda: len(begun) == count, WAIT_S)
        answer.set()


@pytest.mark.slow
@medium
async def test_a_burst_spreads_over_workers_that_join_later(directory, gate):
    """Goal: and no handler starts twice. How: three times the threads, and two further blocks."""
    uploads, count = Uploads(gate), 3 * THREADS_MIN
    block = partial(restate_node.embedded, directory=directory, version="1")
    async with block(uploads.app("first")) as node:
        await uploads.send(node, range(count))
        await until(lambda: len(uploads.worker_of) == THREADS_MIN, WAIT_S)
        async with block(uploads.app("second")), block(uploads.app("third")):
            await until(lambda: len(uploads.worker_of) == count, WAIT_S)
            gate.set()
            await node.idle()
    assert set(Counter(uploads.worker_of.values()).values()) == {THREADS_MIN}
    assert set(uploads.starts.values()) == {1}


@pytest.mark.slow
async def test_a_backlog_keeps_its_order(directory, gate):
    """Goal: also for calls that were handed back. How: one thread, and a send at a time."""
    uploads = Uploads(gate)
    asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(1))
    async with restate_node.embedded(uploads.app(), directory, version="1") as node:
        for number in range(8):
            await uploads.send(node, [number])
        await until(partial(are_on_node, node, 7), WAIT_S)
        gate.set()
        await node.idle()
    assert uploads.converted == list("01234567")


@pytest.mark.slow
@medium
async def test_handlers_without_threads_are_not_held(directory, gate):
    """Goal: not by each other, nor by the threads of another handler. How: they wait for each
    other, while the program's only thread is busy.
    """
    jobs, together, begun = restate.Service("Jobs"), asyncio.Barrier(FIRST_LIMIT), []

    @jobs.handler()
    async def block(ctx):
        await ctx.run_typed("block", lambda: begun.append(1) or gate.wait(WAIT_S))

    @jobs.handler()
    async def meet(ctx):
        await ctx.run_typed("meet", together.wait)

    asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(1))
    async with restate_node.embedded(restate.app([jobs]), directory, version="1") as node:
        await node.client.service_send(block, None)
        await until(lambda: begun)
        calls = (node.client.service_call(meet, None) for _ in range(together.parties))
        assert sorted(await asyncio.gather(*calls), key=str) == [None] * together.parties
        assert await node.invocations(handler="block", status="running")
        gate.set()
