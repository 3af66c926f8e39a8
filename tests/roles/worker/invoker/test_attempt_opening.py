"""What an attempt replays, if the journal grows while the attempt opens."""

from __future__ import annotations

import asyncio

from restate_node.roles.worker.invoker import run_journal
from restate_node.runtime.simulated.services import SimServiceOptions
from restate_node.sim.workloads.attempt_errors import RetryableError
from restate_node.sim.workloads.fake_sdk import SdkContext
from restate_node.types.execution.invocations import Success
from restate_node.types.execution.journal import SignalName
from restate_node.types.messages.invocations import NotifyInvocation
from restate_node.wire import journal_codec
from tests.roles.worker.invocation_playground import Playground, becomes, ended, submit
from tests.roles.worker.worker_world import P0, World, run


def test_a_signal_that_comes_before_the_connection_is_replayed() -> None:
    """Goal: the first attempt gets the signal. How: store it while the service is slow."""
    attempts: list[SdkContext] = []

    async def wait(ctx: SdkContext) -> bytes:
        attempts.append(ctx)
        await ctx.signal("go")
        return b"done"

    async def main(world: World) -> None:
        play = Playground(world, {"Greeter/wait": wait})
        world.services.options = SimServiceOptions(delay_seconds_min=0.5, delay_seconds_max=0.5)
        [worker] = await world.add_workers(1)
        await world.elect(worker)
        call = play.call("Greeter", "wait")
        await submit(worker, call, wait=False)
        await becomes(worker, call.id, "running")
        signal = journal_codec.signal(SignalName("go"), Success(b""))
        await worker.ask(NotifyInvocation(P0, call.id, signal))
        assert play.services.exchange_count == 0, "the attempt is still connecting"
        assert (await ended(worker, call.id)).outcome == Success(b"done")
        assert len(attempts) == 1

    run(main, 1)


def test_a_long_journal_is_replayed_whole(monkeypatch) -> None:
    """Goal: each entry once, in order, though the journal is read over several turns and grows
    meanwhile. How: tiny pages, a handler that fails after each step, and a stream of signals.
    """
    monkeypatch.setattr(run_journal, "ENTRIES_PER_TURN_MAX", 2)
    names = [str(number) for number in range(12)]
    executed: list[str] = []

    async def work(ctx: SdkContext) -> bytes:
        before = len(executed)
        for name in names:
            await ctx.run(lambda name=name: executed.append(name) or b"")
            assert await ctx.signal(name) == Success(name.encode())
            if len(executed) > before:
                raise RetryableError("again")
        return b"done"

    async def main(world: World) -> None:
        play = Playground(world, {"Greeter/work": work})
        [worker] = await world.add_workers(1)
        await world.elect(worker)
        call = play.call("Greeter", "work")
        await submit(worker, call, wait=False)
        for name in names:
            signal = journal_codec.signal(SignalName(name), Success(name.encode()))
            await worker.ask(NotifyInvocation(P0, call.id, signal))
            await asyncio.sleep(0.01)
        assert (await ended(worker, call.id)).outcome == Success(b"done")
        assert executed == names

    run(main, 1)
