"""Twenty ordinary failures, each finished by an operator who only answers the node's questions."""

from __future__ import annotations

import asyncio
import json
from collections import Counter
from dataclasses import dataclass, field
from datetime import timedelta

import pytest
import restate as sdk

import restate_node
from restate_node.testing import Cluster, HandlerFailed
from tests.testing.careful_operator import RETRY, answer

MINUTE = timedelta(minutes=1)
show, voice = sdk.Workflow("Show"), sdk.Service("Voice")
wallet, library = sdk.VirtualObject("Wallet"), sdk.VirtualObject("Library")
jobs = restate_node.Tasks("Jobs")


@dataclass
class Provider:
    """Counts what it has done. A cause is `refuse`, `crash`, `delay` or `garble`, and a request."""

    causes: set[str] = field(default_factory=set[str])
    done: Counter[str] = field(default_factory=Counter[str])
    keys: set[str] = field(default_factory=set[str])
    callbacks: list[str] = field(default_factory=list[str])


provider = Provider()


async def pay(what: str, key: str = "", takes_s: float = 0) -> str:
    if f"refuse {what}" in provider.causes:
        raise sdk.TerminalError(f"refused {what}", 400)
    if f"crash {what}" in provider.causes:
        raise ConnectionError(what)
    if not key or key not in provider.keys:
        provider.keys.add(key)
        provider.done[what] += 1
    await asyncio.sleep(90 if f"delay {what}" in provider.causes else takes_s)
    return "Sure!" if f"garble {what}" in provider.causes else "{}"


def step(ctx, what: str, attempts: int | None = None, **more):
    options = sdk.RunOptions(max_attempts=attempts)
    return ctx.run_typed(what.partition(".")[0], pay, options, what=what, **more)


async def steps(ctx, names: str) -> None:
    for name in names.split():
        await step(ctx, name)


def lines(ctx, count: int, prefix: str = "line."):
    return [ctx.service_call(speak, f"{prefix}{number}") for number in range(count)]


async def all_of(futures) -> None:
    for one in await sdk.gather(*futures):
        await one


@voice.handler()
async def speak(ctx: sdk.Context, line: str) -> None:
    await step(ctx, line)


@wallet.handler()
async def debit(ctx: sdk.ObjectContext) -> None:
    ctx.set("balance", (await ctx.get("balance") or 0) - 1)
    await step(ctx, "charge")


@wallet.handler()
async def credit(ctx: sdk.ObjectContext) -> None:
    ctx.set("balance", (await ctx.get("balance") or 0) + 1)
    await step(ctx, "refund")


@library.handler()
async def add(ctx: sdk.ObjectContext, title: str) -> int:
    ctx.set("count", count := (await ctx.get("count") or 0) + 1)
    await steps(ctx, f"transcribe.{title} summary.{title}")
    ctx.set("titles", [*(await ctx.get("titles") or ()), title])
    return count


@jobs.task(retries=1)
async def caption() -> None:
    await pay("caption")


@show.main()
async def run(ctx: sdk.WorkflowContext, shape: str) -> None:
    await globals()[shape](ctx)
    await step(ctx, f"publish.{ctx.key()}")


async def in_a_row(ctx) -> None:
    await steps(ctx, "transcribe translate voice")


async def attempts_used_up(ctx) -> None:
    await step(ctx, "transcribe")
    await step(ctx, "translate", attempts=3)


async def parallel_calls(ctx) -> None:
    await all_of(lines(ctx, 12))


async def parallel_steps(ctx) -> None:
    await all_of([step(ctx, f"language{number}") for number in range(6)])


async def progress_steps(ctx) -> None:
    count = 0
    async for one in sdk.as_completed(*lines(ctx, 8)):
        await one
        await step(ctx, f"progress.{(count := count + 1)}")


async def marks_its_failure(ctx) -> None:
    try:
        await steps(ctx, "transcribe translate")
    except sdk.TerminalError:
        await step(ctx, "mark-failed")
        ctx.service_send(speak, "sorry")
        raise


async def saga_of_steps(ctx) -> None:
    await step(ctx, "charge", key=str(ctx.uuid()))
    try:
        await step(ctx, "render")
    except sdk.TerminalError:
        await step(ctx, "refund")
        raise


async def saga_of_calls(ctx) -> None:
    await ctx.object_call(debit, "ada", None)
    try:
        await all_of(lines(ctx, 6))
    except sdk.TerminalError:
        await ctx.object_call(credit, "ada", None)
        raise


async def fallback(ctx) -> None:
    try:
        await steps(ctx, "transcribe first-model")
    except sdk.TerminalError:
        await step(ctx, "second-model")


async def optional_step(ctx) -> None:
    try:
        await step(ctx, "cover")
    except sdk.TerminalError:
        ctx.set("cover", None)
    await in_a_row(ctx)


async def timeout(ctx) -> None:
    await step(ctx, "transcribe")
    [call] = lines(ctx, 1)
    if (await sdk.select(line=call, late=ctx.sleep(MINUTE)))[0] == "late":
        await call.cancel_invocation()
        raise sdk.TerminalError("timed out", 504)


async def episode(ctx) -> None:
    try:
        await all_of(lines(ctx, 3, f"line.{ctx.key()}."))
    except sdk.TerminalError:
        await step(ctx, "mark-failed")
        raise


async def child_workflows(ctx) -> None:
    await all_of([ctx.workflow_call(run, key, "episode") for key in "abc"])


async def bad_result(ctx) -> None:
    await step(ctx, "transcribe")
    try:
        json.loads(await step(ctx, "chapters"))
    except ValueError:
        raise sdk.TerminalError("the model's answer is no JSON", 422) from None


async def start_encoder(callback: str) -> None:
    await pay("encode")
    provider.callbacks.append(callback)


async def rejected_webhook(ctx) -> None:
    await step(ctx, "transcribe")
    callback, encoded = ctx.awakeable()
    await ctx.run_typed("start", start_encoder, callback=callback)
    await encoded


async def parallel_chains(ctx) -> None:
    async def chain(number: int) -> None:
        await step(ctx, f"translate{number}", takes_s=1 + 3 * number)
        await step(ctx, f"voice{number}")

    await asyncio.gather(*map(chain, range(3)))


async def first_failure_ends(ctx) -> None:
    async for one in sdk.as_completed(*lines(ctx, 8)):
        await one


async def saga_with_timeout(ctx) -> None:
    try:
        await step(ctx, "charge")
        if (await sdk.select(line=lines(ctx, 1)[0], late=ctx.sleep(MINUTE)))[0] == "late":
            raise sdk.TerminalError("timed out", 408)
    except sdk.TerminalError:
        await step(ctx, "refund")
        raise


async def collects_failures(ctx) -> None:
    good = 0
    for one in await sdk.gather(*lines(ctx, 6)):
        try:
            await one
            good += 1
        except sdk.TerminalError:
            ctx.set("has_failures", True)
    await step(ctx, f"store.{good}")
    if good < 6:
        raise sdk.TerminalError("some lines have failed")


OVER, GO_ON, AGAIN = "Yes, start over", "No, go on", "Yes, let it run again"
CASES = [  # the handler, the causes, the answers, and what is done twice with consent
    ("in_a_row", ["refuse translate"], [], ""),
    ("attempts_used_up", ["crash translate"], [], ""),
    ("parallel_calls", ["refuse line.3", "refuse line.9"], [], ""),
    ("parallel_steps", ["refuse language3"], [], ""),
    ("progress_steps", ["refuse line.4"], [GO_ON], "progress"),
    ("marks_its_failure", ["refuse translate"], [GO_ON], ""),
    ("saga_of_steps", ["refuse render"], [OVER], "charge"),
    ("saga_of_calls", ["refuse line.4"], [OVER], "charge line"),
    ("fallback", ["refuse first-model", "refuse second-model"], [], ""),
    ("optional_step", ["refuse cover", "refuse voice"], [], ""),
    ("timeout", ["delay line.0"], ["Yes, let it begin again", AGAIN], "line"),
    ("child_workflows", ["refuse line.b.2"], [GO_ON], ""),
    ("changed_object", ["refuse summary.a"], [GO_ON], ""),
    ("job", ["crash caption"], [], ""),
    ("bad_result", ["garble chapters"], ["The result of 'chapters'"], "chapters"),
    ("rejected_webhook", [], ["The result of 'start'"], "encode"),
    ("parallel_chains", ["refuse voice0"], [AGAIN], "translate"),
    ("first_failure_ends", ["refuse line.2", "refuse line.5"], [], ""),
    ("saga_with_timeout", ["delay line.0"], [OVER], "charge line"),
    ("collects_failures", ["refuse line.1", "refuse line.4"], [GO_ON], ""),
]
BEGINNINGS = {"changed_object": ("Library/all/add", "a"), "job": ("Jobs/caption", {})}


@pytest.mark.medium
@pytest.mark.restate(app=sdk.app([show, voice, wallet, library, jobs.service]), partitions=2)
@pytest.mark.parametrize(("shape", "causes", "answers", "twice"), CASES, ids=[x[0] for x in CASES])
async def test_answers_finish_the_run(restate: Cluster, shape, causes, answers, twice) -> None:
    """Goal: it succeeds, a refund is followed by a new charge, and nothing else is done twice."""
    vars(provider).update(vars(Provider(set(causes))))
    sent = await restate.send(*BEGINNINGS.get(shape, ("Show/s/run", shape)))
    await restate.time.advance(MINUTE / 2)
    for callback in provider.callbacks:
        await restate.reject_awakeable(callback, "the encoder has crashed")
    with pytest.raises(HandlerFailed):
        await sent.attach()
    if shape == "changed_object":
        await restate.call("Library/all/add", "b")
    await restate.time.advance(10 * MINUTE)
    provider.causes.clear()

    await answer(restate, RETRY, sent.id, *answers)
    await restate.time.advance(MINUTE / 2)
    for callback in provider.callbacks[1:]:
        await restate.resolve_awakeable(callback)
    await sent.attach()
    done = provider.done
    assert [x for x in done if done[x] > 1 and not x.startswith(tuple(twice.split()))] == []
    assert done["charge"] - done["refund"] == shape.startswith("saga")
    if shape == "changed_object":
        assert await restate.state("Library", "all") == {"count": 2, "titles": ["b", "a"]}
