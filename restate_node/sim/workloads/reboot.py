"""Reboots one host of a sound cluster, while a client writes to all partitions."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from random import Random
from typing import Final

from restate_node.protocol.controller.absences import GRACE_S
from restate_node.runtime.simulated.hosts import CrashKind
from restate_node.runtime.waiters import wait_at_most
from restate_node.sim.history.cluster import RebootEnded, RebootStarted
from restate_node.sim.workloads.state_writes import write_to
from restate_node.sim.world import NodeIncarnation, World

AWAY_SECONDS: Final = GRACE_S + 5
PAUSE_SECONDS: Final = 1.0
RECOVERY_SECONDS: Final = 30.0


async def run(world: World, rng: Random, is_well: Callable[[], bool]) -> None:
    """Reboot one host. Returns when the cluster is healthy again, or should be."""
    recorder = world.recorder
    host, other = rng.sample([one for one in world.hosts if one not in world.options.members], 2)
    client = next(life for life in world.lives if life.host == other)
    await _outlast_detours(world)
    recorder.add(RebootStarted(recorder.now(), host))
    world.crash(host, CrashKind.POWER_LOST)
    await world.loop.spawn(client.incarnation, _write(client), "caller beside a reboot")
    world.start(host)
    calm, deadline = 0, recorder.now() + RECOVERY_SECONDS
    while calm < 2 and recorder.now() < deadline:  # At first, the node has no replicas to wait for.
        await asyncio.sleep(PAUSE_SECONDS)
        calm = calm + 1 if is_well() else 0
    recorder.add(RebootEnded(recorder.now(), calm > 0))


async def _outlast_detours(world: World) -> None:
    """Wait until no link is broken.

    After a cut, a detour stays in use for a while, and its loss would be a second fault.
    """
    for _ in range(round(RECOVERY_SECONDS / PAUSE_SECONDS)):
        if any(life.node.parts.membership.broken_links() for life in world.lives):
            await asyncio.sleep(PAUSE_SECONDS)


async def _write(life: NodeIncarnation) -> None:
    """Write to all partitions repeatedly, for `AWAY_SECONDS`."""
    partitions = life.node.cache.partition_table.value.partitions.values()
    for _ in range(round(AWAY_SECONDS / PAUSE_SECONDS)):
        writes = (write_to(life, life.node.parts.calls, partition) for partition in partitions)
        await wait_at_most(PAUSE_SECONDS, asyncio.gather(asyncio.sleep(PAUSE_SECONDS), *writes))
