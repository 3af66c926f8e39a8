"""Attempts wait while the log is slow, so that their reports do not pile up in the leader."""

from __future__ import annotations

import asyncio

import pytest

from restate_node.types.execution.invocations import raw_id
from restate_node.types.execution.large_values import Piece, ValueSender, new_reference
from tests.roles.worker.worker_world import P0, World, run


@pytest.mark.parametrize("is_full", [False, True])
def test_a_piece_waits_for_room_and_for_the_log(is_full: bool) -> None:
    """Goal: a sender holds its memory until its piece is in the log, and adds nothing to a full
    appender, which would fail it and so end the term. How: hold the log, and send three at once.
    """

    async def main(world: World) -> None:
        (one,) = await world.add_workers(1)
        await world.elect(one)
        work, sender = one.manager.processor(P0).work, ValueSender(raw_id(1, 1), 1)
        reference = new_reference(world.loop.streams.stream("test"), 0)
        world.logs.held.set(True)
        world.logs.full_bytes = 1000 if is_full else 100_000
        sending = [
            asyncio.ensure_future(work.write_piece(Piece(reference, n, bytes(1500)), sender))
            for n in range(3)
        ]
        await asyncio.sleep(1)
        assert not any(task.done() for task in sending)
        world.logs.held.set(False)
        await asyncio.gather(*sending)
        assert len(world.log.records) == 1 + len(sending) and "follower 0" not in one.events

    run(main)
