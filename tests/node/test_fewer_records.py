"""What steps and calls between services write to the logs, on whole nodes in virtual time."""

from __future__ import annotations

import asyncio
from collections import Counter
from datetime import timedelta

import pytest
import restate

from restate_node import testing
from restate_node.protocol.invocation.reports import BUFFERED_S
from restate_node.roles.worker.invoker import invoker
from restate_node.roles.worker.invoker.attempt import NEAR_CALLS_MAX
from restate_node.roles.worker.leader.term import Term
from restate_node.types.execution.invocations import parse_id_text, partition_key_of_id
from restate_node.types.execution.large_values import INLINE_BYTES_MAX
from tests.waiting import until

PARTITIONS = 4
tree, counter = restate.Service("Tree"), restate.VirtualObject("Counter")


@tree.handler()
async def leaf(ctx: restate.Context) -> str:
    return ctx.request().id


@tree.handler()
async def branch(ctx: restate.Context, count: int) -> list[str]:
    calls = [ctx.service_call(leaf, None) for _ in range(count)]
    return [ctx.request().id, *[await call for call in calls]]


@tree.handler()
async def later(ctx: restate.Context) -> list[str]:
    sends = [ctx.service_send(leaf, None, send_delay=timedelta(hours=1)) for _ in range(20)]
    return [await send.invocation_id() for send in sends]


@tree.handler()
async def steps(ctx: restate.Context, seconds: float) -> None:
    async def step() -> None:
        await asyncio.sleep(seconds)

    for _ in range(3):
        await ctx.run_typed("step", step)


@tree.handler()
async def objects(ctx: restate.Context) -> None:
    for call in [ctx.object_call(touch, f"k{number}", None) for number in range(60)]:
        await call


@counter.handler()
async def touch(_: restate.ObjectContext) -> None:
    """Returns at once."""


@counter.handler()
async def fill(ctx: restate.ObjectContext, size_bytes: int) -> str:
    if size_bytes < INLINE_BYTES_MAX:  # The pieces of a larger result come between the entries.
        ctx.set("text", "x" * size_bytes)
    return "x" * size_bytes


def partitions_of(ids: list[str]) -> list[int]:
    return [partition_key_of_id(parse_id_text(text)) * PARTITIONS >> 64 for text in ids]


@pytest.fixture
def proposed(monkeypatch: pytest.MonkeyPatch) -> Counter[str]:
    """The records of leaders, by kind."""
    counts, propose = Counter[str](), Term.propose

    def counting(term: Term, key: int, command: object, *rest: object) -> int:
        counts[type(command).__name__] += 1
        return propose(term, key, command, *rest)

    monkeypatch.setattr(Term, "propose", counting)
    return counts


@pytest.mark.medium
def test_callees_stay_near_while_there_is_room(monkeypatch: pytest.MonkeyPatch) -> None:
    """Goal: a small fan-out needs no outbox. A large one, delayed calls and those of a busy
    partition are spread. How: the partitions in the ids.
    """

    async def scenario() -> None:
        async with testing.cluster(restate.app([tree]), partitions=PARTITIONS) as cluster:
            own, *callees = partitions_of(await cluster.call("Tree/branch", NEAR_CALLS_MAX + 400))
            assert set(callees[:NEAR_CALLS_MAX]) == {own}
            assert len(set(callees[NEAR_CALLS_MAX:])) == PARTITIONS
            assert len(set(partitions_of(await cluster.call("Tree/later")))) > 1
            monkeypatch.setattr(invoker, "NEAR_RUNS_MAX", 1)
            assert len(set(partitions_of(await cluster.call("Tree/branch", 20)))) > 1

    testing.run(scenario)


def test_a_step_is_one_record_unless_it_takes_long(proposed: Counter[str]) -> None:
    """Goal: fewer records, and a running step still shows. How: steps of 0.2 s and of 9 s."""

    async def scenario() -> None:
        async with testing.cluster(restate.app([tree])) as cluster:
            await cluster.call("Tree/steps", 0.2)
            assert proposed["AttemptProgress"] == 3 + 1
            slow = await cluster.send("Tree/steps", 9)

            async def shows_its_step() -> bool:
                return len(await slow.journal()) == 2

            assert await until(shows_its_step) < BUFFERED_S + 0.2

    testing.run(scenario)


def test_an_output_and_its_end_are_one_record(proposed: Counter[str]) -> None:
    """Goal: no size of a result costs a further record, and so a sync. How: state and results from
    a few bytes to a large value.
    """

    async def scenario() -> None:
        async with testing.cluster(restate.app([counter]), partitions=1) as cluster:
            for size_bytes in (10, 1000, 2030, 5000, 100_000, 1_100_000):
                proposed.clear()
                result = await cluster.call(f"Counter/{size_bytes}/fill", size_bytes)
                assert result == "x" * size_bytes
                assert proposed["AttemptProgress"] == 1, size_bytes

    testing.run(scenario)


def test_outboxes_are_truncated_seldom(proposed: Counter[str]) -> None:
    """Goal: few records remove all messages. How: 60 calls of objects, and their results."""

    async def scenario() -> None:
        async with testing.cluster(restate.app([tree, counter]), partitions=PARTITIONS) as cluster:
            await cluster.call("Tree/objects")
            await asyncio.sleep(1)
            assert PARTITIONS <= proposed["TruncateOutbox"] <= 3 * PARTITIONS
            stores = cluster._machines.ready[0].node.partitions.stores().values()
            assert [store.scan(b"ob", b"oc", rows_max=1) for store in stores] == [[]] * PARTITIONS

    testing.run(scenario)
