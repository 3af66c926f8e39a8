"""Calls to a partition continue as soon as it has a leader."""

from __future__ import annotations

import asyncio

import pytest

from restate_node.cluster.partition_client import PartitionClient
from restate_node.runtime.simulated.loop import simulate
from restate_node.types.messages.fabric import RpcCode, RpcFailure
from restate_node.types.messages.gossip import Leadership
from restate_node.types.messages.invocations import ReadRows, Rows
from tests.roles.admin.admin_world import HandLiveness, World, life


@pytest.mark.parametrize("refusals", [0, 2])
def test_a_new_leader_ends_a_long_pause(refusals: int) -> None:
    """Goal: back-off adds nothing to a fail-over. How: a leader appears when the pauses are
    longest, and may not be ready at once.
    """
    asked = []

    async def answer(_, request) -> Rows:
        asked.append(request)
        if len(asked) <= refusals:
            raise RpcFailure(RpcCode.NOT_READY, "it replays the log")
        return Rows([], None)

    async def main(loop) -> None:
        world, view = World(loop), HandLiveness(life(1))
        world.start(1)
        world.partition(1, 1)
        host = world.hosts[1]
        host.fabric.router.serve(ReadRows, answer)
        calls = PartitionClient(host.cache, view, host.fabric)
        call = asyncio.create_task(calls.call(0, lambda at: ReadRows(at, "state"), Rows))
        await asyncio.sleep(1.2)
        assert calls.pausing_count == 1
        view.leaders.set({0: Leadership(0, 1, life(1))})
        await asyncio.wait_for(call, 0.1)
        assert calls.pausing_count == 0

    simulate(1, main)
