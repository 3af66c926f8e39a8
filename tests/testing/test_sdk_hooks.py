"""What the hooks in the SDK give to handlers, also without a step runner."""

from __future__ import annotations

import asyncio
import subprocess
import sys
from datetime import timedelta
from decimal import Decimal

import pytest
import restate as sdk

KILLS = sdk.InvocationRetryPolicy(max_attempts=5, on_max_attempts="kill")


async def result_of(restate, handler):
    service = sdk.Service("Job", invocation_retry_policy=KILLS)
    service.handler("run")(handler)
    await restate.register(sdk.app([service]))
    return await restate.call("Job/run")


async def in_task_group(*coroutines):
    async with asyncio.TaskGroup() as group:
        tasks = [group.create_task(one) for one in coroutines]
    return [task.result() for task in tasks]


async def beside_the_handler(first, *others):
    rest = asyncio.gather(*(asyncio.wait_for(one, 100) for one in others))
    return [await first, *await rest]


@pytest.mark.parametrize("together", [asyncio.gather, in_task_group, beside_the_handler])
async def test_a_replay_swaps_no_results(restate, together, caplog):
    """Goal: each customer gets their own. How: the first is slowest, and a later step fails."""
    failures = [OSError("busy")]

    async def echo(value: str, seconds: float) -> str:
        return await asyncio.sleep(seconds, value)

    async def mail() -> None:
        if failures:
            raise failures.pop()

    async def handler(ctx):
        async def bill(customer, seconds):
            await ctx.run_typed("load", echo, value="", seconds=seconds)
            await sdk.gather(ctx.sleep(timedelta(seconds=seconds)), ctx.time())
            return await ctx.run_typed("invoice", echo, value=customer, seconds=0)

        invoices = await together(bill("ada", 2), bill("bob", 0), bill("eve", 1), bill("kim", 0))
        await ctx.run_typed("mail", mail)
        return invoices

    assert await result_of(restate, handler) == ["ada", "bob", "eve", "kim"]
    assert not failures and "may swap" not in caplog.text


async def test_an_unordered_wait_gets_one_warning(restate, caplog):
    """Goal: with its line. How: coroutines sleep outside of the journal, while one waits in it."""

    async def handler(ctx):
        async def later(seconds):
            await asyncio.sleep(seconds)
            await ctx.sleep(timedelta(seconds=5))

        await asyncio.gather(*map(later, range(3)))

    await result_of(restate, handler)
    [warning] = [line for line in caplog.messages if "may swap" in line]
    assert warning.startswith(f"{__file__}:{handler.__code__.co_firstlineno + 3}:")


async def test_an_unserializable_result_is_not_retried(restate):
    """Goal: one row, and a message with step and type. How: a Decimal."""
    rows = []

    async def handler(ctx):
        await ctx.run_typed("insert", lambda: rows.append(1) or Decimal(1))

    with pytest.raises(Exception, match="'insert' has returned a Decimal"):
        await result_of(restate, handler)
    assert rows == [1]


async def test_a_negative_delay_means_now(restate):
    """Goal: no failure. How: a sleep and a send."""
    runs = []

    async def handler(ctx):
        runs.append(ctx.request().id)
        if len(set(runs)) == 1:
            await ctx.sleep(-timedelta(seconds=1))
            sent = ctx.generic_send("Job", "run", b"", send_delay=-timedelta(days=1))
            await ctx.attach_invocation(await sent.invocation_id())

    await result_of(restate, handler)
    assert len(set(runs)) == 2


async def test_stop_iteration_fails_a_step(restate):
    """Goal: it does not hang. How: `next` on an empty iterator."""

    async def handler(ctx):
        await ctx.run_typed("first", lambda: next(iter(())), sdk.RunOptions(max_attempts=1))

    with pytest.raises(Exception, match="StopIteration"):
        await result_of(restate, handler)


UNFIT = """
import restate
from restate.server_context import ServerInvocationContext as Context
plain = Context.create_poll_or_cancel_coroutine
Context.create_poll_or_cancel_coroutine = lambda *arguments: plain(*arguments)
import restate_node
job = restate.Service("Job")

@job.handler()
async def run(ctx):
    return await ctx.run_typed("step", lambda: "done")

with restate_node.embedded(restate.app([job]), "data") as node:
    print(node.client.service_call(run, None), node.client.service_call(run, None))
"""


@pytest.mark.slow
@pytest.mark.process
def test_handlers_run_with_an_sdk_that_does_not_fit(tmp_path):
    """Goal: one warning names the missing guarantee. How: replace a function of the SDK."""
    (tmp_path / "main.py").write_text(UNFIT)
    done = subprocess.run(
        [sys.executable, "main.py"], cwd=tmp_path, capture_output=True, text=True, timeout=90
    )
    assert done.stdout == "done done\n"
    assert done.stderr.count("a running step may be started again") == 1
