"""The replies about an invocation that another call started, or that has no retention."""

from __future__ import annotations

import asyncio

import pytest
from msgspec.structs import replace

from restate_node.runtime.simulated.services import ServiceCall
from restate_node.sim.workloads.fake_sdk import SdkContext
from restate_node.types.execution.invocations import Header, Retention, Success, id_text
from restate_node.types.messages.invocations import AttachInvocation, AttachStatus
from tests.roles.worker.invocation_playground import P0, URI, Playground, ended, status, submit
from tests.roles.worker.worker_world import World, run

pytestmark = pytest.mark.parametrize("seed", [1, 2, 3])


def test_what_nothing_retains_is_gone_for_all_others(seed: int) -> None:
    """Goal: without retention, others cannot see an ended call, and its id makes a new one. But its
    submitter gets the answer again. The service gets the id. How: one id, two seeds.
    """

    async def main(world: World) -> None:
        heads: list[dict[str, str]] = []

        async def greet(ctx: SdkContext) -> bytes:
            return ctx.argument

        play = Playground(world, {"Greeter/greet": greet})
        served_before = play.service

        async def service(call: ServiceCall) -> None:
            heads.append(dict(call.head.headers))
            await served_before(call)

        play.services.serve(URI, service)
        [worker] = await world.add_workers(1)
        await world.elect(worker)
        first = replace(play.call("Greeter", "greet", argument=b"1"), retention=Retention(0, 0))
        other = replace(first, argument=b"2", random_seed=99)
        assert (await submit(worker, first)).outcome == Success(b"1")
        assert (await ended(worker, first.id)).status is AttachStatus.NOT_FOUND
        assert (await ended(worker, first.id, 99)).status is AttachStatus.NOT_FOUND
        assert (await ended(worker, first.id, first.random_seed)).outcome == Success(b"1")
        assert await status(worker, first.id) == "none"
        assert (await submit(worker, first)).outcome == Success(b"1")
        assert (await submit(worker, other)).outcome == Success(b"2")
        assert [head["x-restate-invocation-id"] for head in heads] == [id_text(first.id)] * 2

    run(main, seed)


def test_the_trace_of_a_caller_reaches_the_service(seed: int) -> None:
    """Goal: SDKs continue traces, which they look for in the head of each attempt; no header adds
    another one. How: usable and unusable values.
    """

    async def main(world: World) -> None:
        heads: list[dict[str, str]] = []

        async def service(call: ServiceCall) -> None:
            heads.append(dict(call.head.headers))
            await served_before(call)

        async def greet(ctx: SdkContext) -> bytes:
            return ctx.argument

        play = Playground(world, {"Greeter/greet": greet})
        served_before = play.service
        play.services.serve(URI, service)
        [worker] = await world.add_workers(1)
        await world.elect(worker)
        traced = (Header("x-a", "1"), Header("traceparent", "00-1-2-01"), Header("tracestate", "a"))
        forged = (Header("traceparent", "00-1-2-01\r\nx-b: 1"),)
        for headers in (traced, forged, ()):
            call = replace(play.call("Greeter", "greet"), headers=headers)
            await submit(worker, call)
        known = [{name: head[name] for name in head if name[:5] == "trace"} for head in heads]
        assert known == [{"traceparent": "00-1-2-01", "tracestate": "a"}, {}, {}]

    run(main, seed)


def test_the_run_of_a_workflow_has_one_caller(seed: int) -> None:
    """Goal: a duplicate call of a workflow returns at once, whether or not the first is in the log
    yet. The first call waits for the result. How: the handler waits for the test.
    """

    async def main(world: World) -> None:
        go_on = asyncio.Event()

        async def flow(ctx: SdkContext) -> bytes:
            await go_on.wait()
            return b"done"

        play = Playground(world, {"Flow/run": flow})
        [worker] = await world.add_workers(1)
        await world.elect(worker)
        first = play.call("Flow", "run", "k")
        both = [first, replace(first, random_seed=98)]  # the seed decides which comes first
        submitted = [asyncio.ensure_future(submit(worker, call)) for call in both]
        answered, [running] = await asyncio.wait(submitted, return_when=asyncio.FIRST_COMPLETED)
        assert [answer.result().is_new for answer in answered] == [False]
        later = await submit(worker, replace(first, random_seed=99))
        assert (later.is_new, later.outcome, running.done()) == (False, None, False)
        go_on.set()
        assert (await running).outcome == Success(b"done")

    run(main, seed)


def test_only_the_size_of_a_large_outcome_is_reported_first(seed: int) -> None:
    """Goal: an ingress gets a large outcome when it has memory for it. How: ask with a limit
    that the outcome exceeds, and with one that it does not.
    """

    async def main(world: World) -> None:
        async def greet(ctx: SdkContext) -> bytes:
            return ctx.argument

        play = Playground(world, {"Greeter/greet": greet})
        [worker] = await world.add_workers(1)
        await world.elect(worker)
        call = play.call("Greeter", "greet", argument=b"1" * 5000)
        await submit(worker, call)
        for limit, outcome, size in ((4999, None, 5000), (5000, Success(call.argument), 0)):
            request = AttachInvocation(P0, call.id, True, stored_bytes_max=limit)
            reported = await worker.ask(request)
            assert (reported.status, reported.outcome) == (AttachStatus.ENDED, outcome)
            assert reported.large_outcome_bytes == size

    run(main, seed)
