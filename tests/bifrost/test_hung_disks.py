"""A log server whose disk hangs answers questions, but confirms no write."""

from __future__ import annotations

import asyncio
from contextlib import suppress

from restate_node.bifrost.errors import LogUnavailable
from restate_node.bifrost.log import SegmentRequest
from restate_node.types.log.replication import ReplicationProperty
from tests.bifrost.log_world import LOG, World, appended, batch, node_id, tell

FOREVER_S = 3600.0


def test_a_repair_turns_to_another_log_server() -> None:
    """Goal: a seal ends although the first choice for a missing copy hangs. How: a record that
    only N3 has, and a hung N1.
    """

    async def story(world: World) -> None:
        params, writer, sealer = world.params(sequencer=3), world.hosts[3], world.hosts[2]
        world.volume(node_id(1)).stall(FOREVER_S)
        world.network.cut(world.name(2), world.name(3), both_ways=True)
        writer.spawn(appended(writer.loglet(params), batch("alone")))
        await asyncio.sleep(0.5)
        writer.provider.stop()
        await world.restart(3)
        world.network.heal()
        with suppress(LogUnavailable):
            await sealer.run(sealer.loglet(params).seal())
        assert (await sealer.run(sealer.loglet(params).seal())).offset == 2

    tell(story)


def test_a_writer_leaves_a_segment_open_that_it_cannot_seal() -> None:
    """Goal: moving a leader does not stop a log that works. How: one copy of each record, so
    that a seal needs all log servers.
    """

    async def story(world: World) -> None:
        former, writer = world.hosts[1], world.hosts[2]
        first = await former.run(former.bifrost.open_segment(LOG, None))
        request = SegmentRequest(ReplicationProperty.of_nodes(1), (node_id(1), node_id(2)))
        await former.run(former.bifrost.reconfigure(LOG, first.index, request))
        world.learn()
        world.volume(node_id(1)).stall(FOREVER_S)
        writer.hung = {node_id(1)}
        opened = await writer.run(writer.bifrost.open_segment(LOG, None))
        assert (await writer.run(appended(opened.loglet, batch("a")))).first_offset == 1

    tell(story)
