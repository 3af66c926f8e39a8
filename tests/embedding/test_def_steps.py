"""Steps in real threads, on an embedded node."""

from __future__ import annotations

import asyncio
import gc
import subprocess
import sys
import threading
import weakref
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from functools import partial

import anyio.to_thread
import pytest
import restate
import uvloop

import restate_node
from restate_node.client.steps import abandoned_threads, attempt_runner
from restate_node.client.steps.threads import THREADS_MIN
from tests.process.node_processes import ctl
from tests.waiting import until

pytestmark = pytest.mark.process
WAIT_S = 60
SECOND = timedelta(seconds=1)


@pytest.mark.medium
@pytest.mark.parametrize(
    "offload", [None, pytest.param(anyio.to_thread.run_sync, marks=pytest.mark.slow)]
)
async def test_a_cancellation_waits_for_the_thread(directory, gate, offload):
    """Goal: the step can ask, and the compensation and the next call follow it. How: a ledger."""
    seats, events = restate.VirtualObject("Seat"), []

    def book() -> None:
        events.append("asking")
        while not (restate_node.should_stop() or gate.wait(0.01)):
            pass
        gate.wait(0.2)
        events.append("booked")

    @seats.handler()
    async def plan(ctx):
        try:
            await ctx.run_typed(
                "book",
                partial(offload, book) if offload else book,
                restate.RunOptions(type_hint=str),
            )
        except restate.TerminalError:
            await ctx.run_typed("release", lambda: events.append("released"))

    @seats.handler()
    async def show(ctx):
        return events

    async with restate_node.embedded(restate.app([seats]), directory, version="1") as node:
        sent = await node.client.object_send(plan, "7", None)
        await until(lambda: events)
        await node.cancel(sent.invocation_id)
        assert await node.client.object_call(show, "7", None) == ["asking", "booked", "released"]


@pytest.mark.slow
async def test_a_step_leaves_no_reference_cycle(directory):
    """Goal: a worker spends no time on collecting its calls. How: the collector is off."""
    service, contexts = restate.Service("Short"), weakref.WeakSet()

    @service.handler()
    async def run(ctx):
        contexts.add(ctx)
        return await ctx.run_typed("count", lambda: len(contexts))

    async with restate_node.embedded(restate.app([service]), directory, version="1") as node:
        gc.disable()
        try:
            alive = [await node.client.service_call(run, None) for _ in range(50)]
        finally:
            gc.enable()
    assert alive[-1] < 25


@pytest.mark.slow
async def test_a_backlog_stays_on_the_node(directory, gate):
    """Goal: no timeout runs there, and nothing else waits. How: fill all threads for longer than
    the timeouts; use the loop's executor, another `def` step, and 2,000 async steps.
    """
    once = restate.InvocationRetryPolicy(max_attempts=1, on_max_attempts="kill")
    mail, runs, together = restate.Service("Mail"), Counter(), asyncio.Barrier(2000)

    @mail.handler(inactivity_timeout=SECOND, abort_timeout=4 * SECOND, invocation_retry_policy=once)
    async def deliver(ctx, number: int):
        await ctx.run_typed("deliver", lambda: runs.update([number]) or gate.wait(2))

    @mail.handler()
    async def other(ctx):
        return await ctx.run_typed("other", lambda: len(runs))

    @mail.handler()
    async def meet(ctx):
        await ctx.run_typed("meet", together.wait)

    async def is_on_node() -> bool:
        return len(await node.invocations(handler="deliver", status="running")) <= THREADS_MIN

    count = 60 * THREADS_MIN
    async with restate_node.embedded(restate.app([mail]), directory, version="1") as node:
        await asyncio.gather(*(node.client.service_send(deliver, one) for one in range(count)))
        await until(lambda: len(runs) > 3 * THREADS_MIN)
        await until(is_on_node)
        before = len(runs)
        await asyncio.to_thread(str)
        assert await node.client.service_call(other, None) <= before + THREADS_MIN < count
        gate.set()
        await asyncio.wait_for(node.idle(), WAIT_S)
        calls = (node.client.service_call(meet, None) for _ in range(together.parties))
        await asyncio.wait_for(asyncio.gather(*calls), 2 * WAIT_S)
        assert not await node.invocations(status="failed")
    assert runs == Counter(range(count))


@pytest.mark.slow
@pytest.mark.parametrize("is_async", [False, True])
async def test_the_retry_joins_a_thread_that_has_timed_out(directory, gate, is_async):
    """Goal: it runs once, and the hook and `doctor` report it. How: short timeouts."""
    scans, runs, incidents = restate.Service("Scan"), [], []

    @scans.handler(inactivity_timeout=SECOND, abort_timeout=SECOND)
    async def read(ctx):
        def work() -> bool:
            return runs.append(1) or gate.wait(WAIT_S)

        return await ctx.run_typed(
            "recognize", partial(asyncio.to_thread, work) if is_async else work
        )

    @scans.handler()
    async def page(ctx, incident: dict):
        incidents.append((incident["status"], incident["step"]))

    async def doctor_reports() -> bool:
        outcome = await asyncio.to_thread(ctl, ["--data-dir", str(directory), "doctor"])
        return "'recognize' has timed out" in " ".join(outcome.out.split())

    config = {"default-on-failure": "Scan/page"}
    async with restate_node.embedded(
        restate.app([scans]), directory, version="1", config=config
    ) as node:
        call = asyncio.ensure_future(node.client.service_call(read, None))
        await until(lambda: incidents)
        await until(doctor_reports, WAIT_S)
        status = await asyncio.to_thread(ctl, ["--data-dir", str(directory), "status"])
        assert "`restatectl --data-dir " in " ".join(status.out.split())
        gate.set()
        assert await call is True
    assert runs == [1] and incidents == [("timed-out", "recognize")]


@pytest.mark.slow
async def test_calls_end_while_all_threads_are_busy(directory, gate):
    """Goal: by a cancellation, and a kill whose `finally` stops the thread. How: fill the
    threads with steps that wait.
    """
    jobs, events = restate.Service("Jobs"), Counter()

    def work(stop: threading.Event) -> None:
        events["begun"] += 1
        while not (stop.is_set() or gate.wait(0.05)):
            pass
        events["stopped"] += 1

    @jobs.handler()
    async def run(ctx):
        step = ctx.run_typed("work", work, stop=(stop := threading.Event()))
        try:
            return await step
        finally:
            stop.set()

    async with restate_node.embedded(restate.app([jobs]), directory, version="1") as node:
        sent = [await node.client.service_send(run, None) for _ in range(THREADS_MIN)]
        await until(lambda: events["begun"] == THREADS_MIN)
        queued = await node.client.service_send(run, None)
        await until(partial(node.invocations, status="ready"))
        await node.cancel(queued.invocation_id)
        await until(partial(node.invocations, status="stopped"))
        await node.admin("PATCH", f"/invocations/{sent[0].invocation_id}/kill")
        await until(lambda: events == {"begun": THREADS_MIN, "stopped": 1})
        gate.set()


@pytest.mark.slow
async def test_a_loop_within_a_step_keeps_no_slot(directory):
    """Goal: the next call runs. How: that loop ends before a thread of anyio does."""
    jobs = restate.Service("Jobs")

    async def inner() -> None:
        with anyio.move_on_after(0.05):
            await anyio.to_thread.run_sync(threading.Event().wait, 0.3, abandon_on_cancel=True)

    @jobs.handler()
    async def run(ctx):
        return await ctx.run_typed("inner", lambda: asyncio.run(inner()) or "done")

    async with restate_node.embedded(
        restate.app([jobs]), directory, version="1", concurrency=1
    ) as node:
        for _ in range(2):
            assert await asyncio.wait_for(node.client.service_call(run, None), WAIT_S) == "done"


@pytest.mark.slow
@pytest.mark.parametrize("new_loop", [asyncio.new_event_loop, uvloop.new_event_loop])
def test_steps_use_the_executor_of_the_program(directory, new_loop):
    """Goal: but not one that the loop has made, and not with `concurrency=`. How: thread names."""
    jobs = restate.Service("Jobs")

    @jobs.handler()
    async def where(ctx):
        return await ctx.run_typed("where", lambda: threading.current_thread().name)

    async def names(**options) -> set[str]:
        async with restate_node.embedded(
            restate.app([jobs]), directory, version="1", **options
        ) as node:
            calls = (node.client.service_call(where, None) for _ in range(12))
            return {name.rpartition("_")[0] for name in await asyncio.gather(*calls)}

    with asyncio.Runner(loop_factory=new_loop) as runner:
        runner.run(asyncio.to_thread(str))
        assert runner.run(names()) == {"restate_node step"}
        runner.get_loop().set_default_executor(ThreadPoolExecutor(1, "own"))
        assert runner.run(names()) == {"own"}
        assert runner.run(names(concurrency=2)) == {"restate_node step"}


@pytest.mark.slow
async def test_steps_leave_a_thread_of_the_executor_free(directory, gate):
    """Goal: the program's own work does not wait. How: more steps than its three threads."""
    jobs, begun = restate.Service("Jobs"), []

    @jobs.handler()
    async def run(ctx):
        await ctx.run_typed("work", lambda: begun.append(1) or gate.wait(WAIT_S))

    asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(3))
    async with restate_node.embedded(restate.app([jobs]), directory, version="1") as node:
        for _ in range(4):
            await node.client.service_send(run, None)
        await until(lambda: len(begun) >= 2)
        await until(partial(node.invocations, status="ready"))
        assert await asyncio.to_thread(len, begun) == 2
        gate.set()


@pytest.mark.slow
async def test_hung_threads_count_against_concurrency(directory, gate, monkeypatch, caplog):
    """Goal: it is a hard limit. How: a step loses its race against a timer, and goes on."""
    monkeypatch.setattr(attempt_runner, "GRACE_S", 0)
    jobs, begun = restate.Service("Jobs"), []

    @jobs.handler()
    async def run(ctx):
        step = ctx.run_typed("work", lambda: begun.append(1) or gate.wait(WAIT_S))
        await restate.select(done=step, late=ctx.sleep(SECOND / 10))

    app = restate.app([jobs])
    async with restate_node.embedded(app, directory, version="1", concurrency=1) as node:
        await node.client.service_call(run, None)
        await until(lambda: "no longer needs it" in caplog.text)
        await node.client.service_send(run, None)
        (worker,) = (await node.admin("GET", "/workers"))["workers"]
        assert (worker["slots"], len(begun)) == (0, 1)
        gate.set()
        await node.idle()
    assert len(begun) == 2


@pytest.mark.slow
async def test_hung_threads_take_no_slot(directory, gate, monkeypatch, caplog):
    """Goal: within a bound, and `doctor` names their handler. How: kill two rounds of hung jobs."""
    monkeypatch.setattr(attempt_runner, "GRACE_S", 0)
    monkeypatch.setattr(abandoned_threads, "ABANDONED_MAX", THREADS_MIN)
    hooks, begun = restate.Service("Hooks"), []

    @hooks.handler()
    async def post(ctx):
        await ctx.run_typed("post", lambda: begun.append(1) or gate.wait(WAIT_S))

    async def doctor() -> str:
        return (await asyncio.to_thread(ctl, ["--data-dir", str(directory), "doctor"])).out

    async with restate_node.embedded(restate.app([hooks]), directory, version="1") as node:
        for count in (THREADS_MIN, 2 * THREADS_MIN):
            sent = [await node.client.service_send(post, None) for _ in range(THREADS_MIN)]
            await until(lambda count=count: len(begun) == count)
            for one in sent:
                await node.admin("PATCH", f"/invocations/{one.invocation_id}/kill")
        await until(lambda: caplog.text.count("keeps its slot") == THREADS_MIN)
        for _ in range(2):  # The worker may keep one in its own queue.
            await node.client.service_send(post, None)
        await until(partial(node.invocations, status="ready"))
        assert "Steps of Hooks/post still run" in await doctor() and len(begun) == count
        gate.set()
        await node.idle()


@pytest.mark.slow
async def test_a_cancellation_may_overtake_its_step(directory, gate):
    """Goal: after `cancel_timeout_s`. How: only the clean-up ends steps that hold all threads."""
    video, begun = restate.Service("Video"), []

    @video.handler()
    async def convert(ctx):
        try:
            await ctx.run_typed("encode", lambda: begun.append(1) or gate.wait(WAIT_S))
        except restate.TerminalError:
            await ctx.run_typed("abort", gate.set)

    app = restate.app([video])
    async with restate_node.embedded(app, directory, version="1", cancel_timeout_s=0.1) as node:
        sent = [await node.client.service_send(convert, None) for _ in range(THREADS_MIN)]
        await until(lambda: len(begun) == THREADS_MIN)
        await node.cancel(sent[0].invocation_id)
        await until(gate.is_set, WAIT_S / 2)


def output_of(program: str, directory, *arguments: str) -> list[str]:
    (file := directory.with_name("main.py")).write_text(program)
    command = [sys.executable, file, directory, *arguments]
    return subprocess.check_output(command, text=True, timeout=2 * WAIT_S).splitlines()


OUTLASTS = """
import asyncio, io, sys, threading, restate, restate_node
export, begun, stopping = restate.Service("Export"), threading.Event(), threading.Event()

def poll(file):
    print("step")
    begun.set()
    stopping.wait()
    threading.Event().wait(1)
    return file.read() + " " * 900_000

@export.handler()
async def run(ctx):
    with io.StringIO("exported") as file:
        return await ctx.run_typed("poll", poll, file=file)

async def main():
    async with block as node:
        await node.client.service_send(run, None, idempotency_key="k")
        await asyncio.to_thread(begun.wait)
    await asyncio.to_thread(go_on)

def go_on():
    with block:  # It would start the step again, if that had no lease.
        threading.Event().wait(2)
    stopping.set()

block = restate_node.embedded(restate.app([export]), sys.argv[1], stop_timeout_s=0.1)
if sys.argv[2] == "async":
    asyncio.run(main())
elif sys.argv[2] == "blocking":
    with block as node:
        node.client.service_send(run, None, idempotency_key="k")
        begun.wait()
    go_on()
elif sys.argv[2] == "start":
    block.start().client.service_send(run, None, idempotency_key="k")
    begun.wait()
    timer = threading.Timer(2, stopping.set)
    timer.daemon = True
    timer.start()
else:
    stopping.set()
    with block as node:
        print(node.client.service_call(run, None, idempotency_key="k").strip())
"""


@pytest.mark.slow
@pytest.mark.parametrize("form", ["async", "blocking", "start"])
def test_a_thread_outlasts_its_block(directory, form):
    """Goal: the block ends, the step stays leased, and its result is stored. How: the step waits
    for a line after the block, and a second program fetches the result.
    """
    assert output_of(OUTLASTS, directory, form) == ["step"]
    assert output_of(OUTLASTS, directory, "result") == ["exported"]


SENTRY = """
import sys, restate, restate_node, sentry_sdk

class Printer(sentry_sdk.transport.Transport):
    def capture_envelope(self, envelope):
        if event := envelope.get_event():
            error = event["exception"]["values"][-1]
            print(error["type"], error["stacktrace"]["frames"][-1]["function"], event.get("user"))
            print(event["tags"]["restate.handler"], event["tags"]["restate.invocation"][:4])

sentry_sdk.init("http://key@127.0.0.1/1", transport=Printer)
mail = restate.Service("Mail")

def render():
    return {}["surname"]

@mail.handler()
async def send(ctx, user: str):
    if user:
        sentry_sdk.set_user({"id": user})
    await ctx.run_typed("render", render, restate.RunOptions(max_attempts=2))

with restate_node.embedded(restate.app([mail]), sys.argv[1]) as node:
    for user in ("ada", ""):
        node.client.service_send(send, user)
        node.idle()
"""


@pytest.mark.slow
def test_sentry_gets_each_failure_once(directory):
    """Goal: with the user's line, and no other job's user. How: two jobs with two attempts."""
    expected = ["KeyError render {'id': 'ada'}"] * 2 + ["KeyError render None"] * 2
    printed = output_of(SENTRY, directory)
    assert printed[::2] == expected and printed[1::2] == ["Mail/send inv_"] * 4
