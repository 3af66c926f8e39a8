"""The workers of a demoted node move to the other nodes. In virtual time."""

from __future__ import annotations

import asyncio

import pytest

from restate_node.runtime.simulated.links import FirewallRule
from restate_node.sim.links.faults import WRONG_MTU
from tests.workers.step_lab import ONCE, in_lab
from tests.workers.worker_world import NAMES


@pytest.mark.slow
@pytest.mark.parametrize("fault", ["inbound", "outbound", "mtu"])
@in_lab
async def test_steps_outlive_the_demotion_of_their_node(lab, fault):
    """Goal: no step repeats, and new calls run within 30 s. How: all workers are connected to the
    node, and their steps end before, soon after and long after its demotion.
    """

    async def handler(ctx):
        return await lab.step(ctx, ctx.key(), (0.5, 12, 50)[int(ctx.key()) % 3])

    await lab.open(handler, *[("node-3", "node-1")] * 2, size=3, invocation_retry_policy=ONCE)
    calls, network = [lab.call(key) for key in range(12)], lab.world.network
    await lab.begun(12)
    for other in NAMES[:2]:
        if fault == "mtu":
            network.shape(other, "node-3", WRONG_MTU)
        else:
            ends = (other, "node-3") if fault == "inbound" else ("node-3", other)
            network.block(*ends, FirewallRule.DROP)
    await asyncio.sleep(25)
    assert lab.world.nodes["node-3"].parts.membership.is_demoted
    async with asyncio.timeout(5):
        await asyncio.gather(*(lab.call(key) for key in range(12, 30, 3)))
    assert await asyncio.gather(*calls) == [str(key) for key in range(12)]
    assert set(lab.starts.values()) == {1}
