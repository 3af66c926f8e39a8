"""A leader appends through another node's sequencer, until it has moved the log back."""

from __future__ import annotations

import asyncio

from restate_node.bifrost.log import ANY_SEGMENT
from restate_node.bifrost.replicated import local_sequencer
from restate_node.runtime.simulated.loop import SimLoop
from restate_node.types.messages.fabric import RpcCode, RpcFailure
from restate_node.types.messages.log import Append
from tests.bifrost.log_world import LOG, Host, World, batch, started, tell
from tests.bifrost.test_log_scenarios import Writer, read_until
from tests.worlds import simulated


async def append_and_read(leader: Host, other: Host) -> None:
    appender = leader.bifrost.appender(LOG)
    leader.spawn(appender.run())
    await appender.append(batch("here"))
    await other.run(other.bifrost.ensure_log(LOG))
    await other.run(other.bifrost.reconfigure(LOG, appender.segment.index, ANY_SEGMENT))
    reader = leader.bifrost.reader(LOG, await appender.append(batch("there")) + 1)
    for _ in range(10):
        reading = leader.spawn(reader.next(1024))
        lsn = await appender.append(batch("step"))
        [run] = await asyncio.wait_for(reading, 0.2)
        assert run.first == lsn
    assert appender.segment.loglet.params.sequencer == other.me


def test_a_node_reads_its_own_appends_without_a_release(monkeypatch) -> None:
    """Goal: no step waits for the timer of the sequencer. How: that timer takes a minute."""
    monkeypatch.setattr(local_sequencer, "ANNOUNCE_AFTER_S", 60)

    async def story(world: World) -> None:
        leader, other = world.hosts[1], world.hosts[2]
        await leader.run(append_and_read(leader, other))

    tell(story)


@simulated()
async def test_no_batch_overtakes_an_earlier_one(loop: SimLoop) -> None:
    """Goal: the log has the batches in order. How: the sequencer refuses the first one late, as
    overloaded, and would take the second.
    """
    world = await started(loop)
    writer, other = Writer(world.hosts[1], "a"), world.hosts[2]
    await writer.host.run(writer.stream(1, 1))
    await other.run(other.bifrost.reconfigure(LOG, 0, ANY_SEGMENT))
    await writer.host.run(writer.stream(1, 1))
    with other.answering(Append, RpcFailure(RpcCode.OVERLOADED, "busy"), after_s=0.5):
        await writer.host.run(writer.stream(1, 0.1))
    await writer.host.run(writer.stream(1, 2))
    assert await other.run(read_until(other, 5)) == {n: f"a{n}" for n in range(1, 5)}
