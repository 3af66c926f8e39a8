"""A leader appends through another node's sequencer, until it has moved the log back."""

from __future__ import annotations

import asyncio

from restate_node.bifrost.log import ANY_SEGMENT
from restate_node.bifrost.replicated import local_sequencer
from tests.bifrost.log_world import LOG, Host, World, batch, tell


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
