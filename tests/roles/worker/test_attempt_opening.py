"""What an attempt replays, if the journal grows while it connects."""

from __future__ import annotations

from invocation_playground import Playground, becomes, ended, submit
from worker_world import P0, World, run

from restate_node.runtime.simulated.services import SimServiceOptions
from restate_node.sim.workloads.tiny_sdk import Conversation
from restate_node.types.invocation_messages import NotifyInvocation
from restate_node.types.invocations import Success
from restate_node.types.journal import SignalName
from restate_node.wire import journal_codec


def test_a_signal_that_comes_before_the_connection_is_replayed() -> None:
    """Goal: the first attempt gets the signal. Method: store it while the service is slow."""
    attempts: list[Conversation] = []

    async def wait(ctx: Conversation) -> bytes:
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
