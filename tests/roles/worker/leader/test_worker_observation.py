"""Metrics and spans of workers, in virtual time."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest
from msgspec.structs import replace

from restate_node.cluster.rule_store import RuleStore
from restate_node.protocol.limits.rule_book import LimitsUpdate, PutRule, put_rules
from restate_node.runtime.simulated.tracing import SimTracer
from restate_node.runtime.tracing import SpanType
from restate_node.sim.workloads.attempt_errors import RetryableError
from restate_node.sim.workloads.fake_sdk import SdkContext
from restate_node.types.execution.invocations import Header
from restate_node.types.execution.rules import Rate, SyncRules
from restate_node.types.execution.trace_context import InvocationTrace, SpanContext
from restate_node.types.messages.invocations import ControlAction, ControlInvocation
from restate_node.types.monitoring import metrics
from restate_node.types.options.invoker import InvokerOptions
from restate_node.types.options.worker import WorkerOptions
from tests.roles.worker.invocation_playground import (
    Playground,
    becomes,
    column,
    ended,
    now_ms,
    submit,
)
from tests.roles.worker.worker_world import P0, Worker, World, run

CLIENT = SpanContext("ab" * 16, "cd" * 8)


async def began(world: World) -> tuple[Playground, Worker, Worker]:
    """A service, a leader and a follower."""
    stumbles = [RetryableError("not yet")]

    async def echo(ctx: SdkContext) -> bytes:
        return ctx.argument

    async def hold(ctx: SdkContext) -> bytes:
        await asyncio.sleep(10)
        return b""

    async def work(ctx: SdkContext) -> bytes:
        if stumbles:
            raise stumbles.pop()
        ctx.send("A", "sent", "", b"")
        await ctx.sleep(due_ms)
        await ctx.call("A", "called", "", b"")
        return b""

    due_ms = now_ms(world) + 10_000
    handlers = {"A/sent": echo, "A/called": echo, "A/work": work, "Counter/hold": hold}
    play = Playground(world, handlers)
    leader, follower = await world.add_workers(2)
    await world.elect(leader)
    return play, leader, follower


def read(worker: Worker) -> dict[Any, Any]:
    meters = worker.meters
    state = {series: value for reader in meters.readers for series, value in reader()}
    return state | meters.counts | {key: one.read() for key, one in meters.summaries.items()}


def queue(worker: Worker, service: str) -> list[int]:
    """The length of the service's queue, and its age in seconds."""
    return [round(read(worker)[one, service]) for one in (metrics.QUEUE_LENGTH, metrics.QUEUE_AGE)]


def test_only_the_leader_counts_an_invocation() -> None:
    """Goal: sums over nodes are right. How: a retry, a suspension and a repeated submission."""

    async def main(world: World) -> None:
        play, leader, follower = await began(world)
        call = play.call("A", "work")
        await asyncio.gather(submit(leader, call), submit(leader, call))
        found = read(leader)
        statuses = ("started", "completed", "suspended")
        assert [found[metrics.ATTEMPTS, status, P0] for status in statuses] == [5, 3, 1]
        assert found[metrics.ATTEMPTS, "failed", P0, "true"] == 1
        assert found[metrics.SLOTS_ACQUIRED] == found[metrics.SLOTS_RELEASED] == 4
        latency = metrics.INVOCATION_DURATION, "A", "work"
        assert found[latency][:2] == (1, pytest.approx(10, abs=1))
        assert latency not in read(follower)
        assert (metrics.APPLY_DURATION, "Invoke", 1) in found
        assert (metrics.APPLY_DURATION, "Invoke", 0) in read(follower)

    run(main)


def test_queues_have_a_length_and_an_age() -> None:
    """Goal: operators see waiting calls. How: calls wait for a key, and for the only slot."""

    async def main(world: World) -> None:
        play, leader, _ = await began(world)
        calls = [*(play.call("Counter", "hold", "k") for _ in range(3)), play.call("A", "sent")]
        for call in calls:
            await submit(leader, call, wait=False)
            await asyncio.sleep(1)
        assert (queue(leader, "Counter"), queue(leader, "A")) == ([2, 3], [1, 1])
        await asyncio.sleep(40)
        assert queue(leader, "Counter") == queue(leader, "A") == [0, 0]

    run(main, options=WorkerOptions(invoker=InvokerOptions(concurrent_invocations_limit=1)))


@pytest.mark.parametrize(
    "limits", [LimitsUpdate(concurrency=1), LimitsUpdate(rate=Rate(6, "minute"))]
)
def test_calls_that_wait_for_a_limit_are_in_the_queue(limits: LimitsUpdate) -> None:
    """Goal: flow control shows in the metrics. How: three keys, and a start every 10 s."""

    async def main(world: World) -> None:
        play, leader, _ = await began(world)
        rules = [PutRule("*", limits)]
        book, _ = await RuleStore(world.metadata).change(lambda old: put_rules(old, rules, 0))
        await leader.ask(SyncRules(P0, book.version))
        for key in "abc":
            call = play.call("Counter", "hold")
            target = replace(call.target, key=key, scope="s")
            await submit(leader, replace(call, target=target), wait=False)
        for expected in ([2, 8], [1, 16], [0, 0]):
            await asyncio.sleep(8)
            assert queue(leader, "Counter") == expected

    run(main)


def test_a_snapshot_ends_the_lag_and_begins_to_age() -> None:
    """Goal: the alert for snapshots has its numbers. How: read before and after one."""

    async def main(world: World) -> None:
        world.add_bucket()
        _, leader, _ = await began(world)
        read(leader)
        await asyncio.sleep(7)
        assert round(read(leader)[metrics.SNAPSHOT_LAG, P0]) == 7
        await leader.snapshot()
        assert read(leader)[metrics.SNAPSHOT_LAG, P0] == read(leader)[metrics.LAG_SECONDS, P0] == 0
        await asyncio.sleep(20)
        assert read(leader)[metrics.SNAPSHOT_AGE, "1.0"] == pytest.approx(20, abs=2)

    run(main)


@pytest.mark.parametrize("is_stored", [True, False])
def test_a_trace_continues_on_the_next_leader(is_stored: bool) -> None:
    """Goal: one tree of spans. How: kill the leader while the invocation is suspended. Its
    record has the trace, or only its headers have.
    """

    async def main(world: World) -> None:
        tracer = world.tracer = SimTracer()
        play, leader, follower = await began(world)
        trace = InvocationTrace(CLIENT.child(7), CLIENT) if is_stored else None
        call = replace(play.call("A", "work"), headers=(Header(*CLIENT.headers()[0]),), trace=trace)
        await submit(leader, call, wait=False)
        await becomes(leader, call.id, "suspended")
        leader.kill()
        await world.elect(follower, to=[follower])
        await ended(follower, call.id)
        start, failed, suspended, last, end = (s for s in tracer.spans if s.invocation == call.id)
        assert (start.step, start.cause, end.step) == (SpanType.START, CLIENT, SpanType.END)
        assert {span.cause for span in (failed, suspended, last, end)} == {start.context}
        assert failed.error == "transient failure"
        assert "not yet" in failed.attributes["error.message"] and last.is_ok and end.is_ok
        assert suspended.events[-1].name.endswith(".suspended")
        _, sent, called = (span for span in tracer.spans if span.step is SpanType.START)
        assert (sent.cause, called.cause) == (suspended.context, last.context)
        assert sent.context.trace_id != called.context.trace_id == CLIENT.trace_id
        assert await column(follower, called.invocation, "trace_id") == CLIENT.trace_id

    run(main)


def test_callees_of_an_unsampled_call_have_no_spans() -> None:
    """Goal: the client's decision holds for the whole tree. How: a call and a send."""

    async def main(world: World) -> None:
        tracer = world.tracer = SimTracer()
        play, leader, _ = await began(world)
        trace = InvocationTrace(replace(CLIENT, is_sampled=False))
        await submit(leader, replace(play.call("A", "work"), trace=trace))
        assert tracer.spans == []

    run(main)


def test_a_paused_tracer_gets_no_spans() -> None:
    """Goal: an unreachable receiver costs no work. How: a call during a pause, and one after."""

    async def main(world: World) -> None:
        tracer = world.tracer = SimTracer()
        play, leader, _ = await began(world)
        for is_paused, expected in ((True, 0), (False, 3)):
            tracer.is_paused = is_paused
            await submit(leader, replace(play.call("A", "sent"), trace=InvocationTrace(CLIENT)))
            assert len(tracer.spans) == expected

    run(main)


def test_a_killed_invocation_has_one_start_and_an_end() -> None:
    """Goal: no span lacks its parent. How: kill a waiting and a running invocation."""

    async def main(world: World) -> None:
        tracer = world.tracer = SimTracer()
        play, leader, _ = await began(world)
        traces = (InvocationTrace(CLIENT.child(bits)) for bits in (1, 2))
        calls = [replace(play.call("Counter", "hold", "k"), trace=trace) for trace in traces]
        for call in calls:
            await submit(leader, call, wait=False)
        for call in reversed(calls):
            await leader.ask(ControlInvocation(P0, call.id, ControlAction.KILL))
            own = [
                s for s in tracer.spans if s.invocation == call.id and s.step != SpanType.ATTEMPT
            ]
            assert [(s.step, s.error) for s in own] == [
                (SpanType.START, None),
                (SpanType.END, "killed"),
            ]

    run(main)
