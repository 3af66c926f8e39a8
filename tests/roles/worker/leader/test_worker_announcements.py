"""A new leader applies its announcement in one batch with the former leader's last records."""

from __future__ import annotations

import asyncio

import pytest
from msgspec.structs import replace

from restate_node.protocol.partition.effects import (
    Effect,
    LeaderAnnounced,
    MessageSent,
    RunInvocation,
    without_inherited_runs,
)
from restate_node.sim.workloads.attempt_errors import Cancelled, TerminalError
from restate_node.sim.workloads.fake_sdk import SdkContext
from restate_node.types.execution.invocations import Success, raw_id
from restate_node.types.ids import GenerationalNodeId, LeaderEpoch, PlainNodeId
from restate_node.types.messages.fabric import RpcCode, RpcFailure
from restate_node.types.messages.invocations import ControlAction, ControlInvocation
from restate_node.types.monitoring import metrics
from restate_node.types.options.invoker import InvokerOptions
from restate_node.types.options.throttling import ThrottlingOptions
from restate_node.types.options.worker import WorkerOptions
from tests.roles.worker.invocation_playground import Playground, ended, now_ms, submit
from tests.roles.worker.worker_world import P0, MemoryReader, World, run
from tests.waiting import until

NODE = GenerationalNodeId(PlainNodeId(1), 1)
EFFECTS: dict[str, Effect] = {
    "r": RunInvocation(raw_id(7, 1), 1, "A", "work"),
    "m": MessageSent(),
    "A": LeaderAnnounced(NODE, LeaderEpoch(2)),
    "B": LeaderAnnounced(NODE, LeaderEpoch(3)),
}


@pytest.mark.parametrize(
    ("batch", "kept"), [("rm", "rm"), ("Ar", "Ar"), ("rmArm", "mArm"), ("rAmrBr", "AmBr")]
)
def test_only_runs_before_the_last_announcement_are_dropped(batch: str, kept: str) -> None:
    """Goal: a term keeps its own runs, and all other effects. How: a table of batches."""
    found = without_inherited_runs([EFFECTS[letter] for letter in batch])
    assert found == [EFFECTS[letter] for letter in kept]


def test_a_cancelled_call_of_the_former_leader_compensates(monkeypatch: pytest.MonkeyPatch) -> None:
    """Goal: under a throttle, a call that the former leader began does not count as never begun.

    How: the successor reads nothing until its announcement is in the log. It has one token, and the
    operator cancels the last of three calls, which have begun but have stored no command.
    """
    begun: list[bytes] = []
    undone: list[bytes] = []

    async def book(ctx: SdkContext) -> bytes:
        if ctx.argument not in begun:
            begun.append(ctx.argument)
            await asyncio.Event().wait()
        try:
            await ctx.signal("never")
        except Cancelled:
            undone.append(ctx.argument)
        return b""

    async def main(world: World) -> None:
        play = Playground(world, {"A/book": book})
        world.logs.run_records_max = 100
        one, two = await world.add_workers(2)
        await world.elect(one, to=[one])
        calls = [play.call("A", "book", argument=bytes([number])) for number in range(3)]
        for call in calls:
            await submit(one, call, wait=False)
        await until(lambda: len(begun) == 3, within_s=60)
        read = MemoryReader.next

        async def read_late(reader: MemoryReader, bytes_max: int):
            await until(lambda: "follower 0" in one.events)
            return await read(reader, bytes_max)

        monkeypatch.setattr(MemoryReader, "next", read_late)
        await world.elect(two, to=[two])
        await two.ask(ControlInvocation(P0, calls[-1].id, ControlAction.CANCEL))
        await ended(two, calls[-1].id)
        assert undone == [calls[-1].argument]

    throttle = ThrottlingOptions(rate="12/m", capacity=1)
    run(main, options=WorkerOptions(invoker=InvokerOptions(invocation_throttling=throttle)))


def test_nothing_before_the_announcement_is_lost() -> None:
    """Goal: an incident counts once, and a call, a timer and a message all take effect.

    How: the log holds their records back, and then commits them together with the announcement.
    """
    go, seen = asyncio.Event(), list[bytes]()

    async def note(ctx: SdkContext) -> bytes:
        seen.append(ctx.argument)
        return ctx.argument

    async def fail(ctx: SdkContext) -> bytes:
        await go.wait()
        ctx.send("A", "note", "", b"message")
        raise TerminalError(500, "broken")

    async def main(world: World) -> None:
        play = Playground(world, {"A/note": note, "A/fail": fail})
        world.logs.run_records_max = 100
        one, two = await world.add_workers(2)
        await world.elect(one)
        await submit(one, play.call("A", "fail"), wait=False)
        world.logs.held.set(True)
        go.set()
        call, timer = (play.call("A", "note", argument=name) for name in (b"call", b"timer"))
        calls = call, replace(timer, start_at_ms=now_ms(world) + 5000)
        asking = asyncio.gather(*(submit(one, each) for each in calls), return_exceptions=True)
        await asyncio.sleep(0.1)
        await world.order(two, to=[two])
        await until(lambda: len(world.logs.appenders) == 2)
        for appender in world.logs.appenders:
            appender.write_now()
        world.logs.held.set(False)
        for answer in await asking:
            assert isinstance(answer, RpcFailure) and answer.code is RpcCode.CONNECTION_LOST
        await world.elect(two)
        for each in calls:
            assert (await submit(two, each)).outcome == Success(each.argument)
        assert sorted(seen) == [b"call", b"message", b"timer"]
        for series in (
            (metrics.INCIDENTS, "A", "failed"),
            (metrics.INVOCATIONS_FAILED, "A", "fail"),
        ):
            assert [worker.meters.counts[series] for worker in (one, two)] == [0, 1]

    run(main, options=WorkerOptions())
