"""A host returns with an older copy of its data, at the worst moment:

    host     ─ copied ─ restarts ───────── confirms records ─ power lost ─ restored ─────────
    absent   ────────── learns of it ─ down ───────────────────────────────── starts ────────
    others   ───────────────────────────── confirm records ── power lost ────────────── start

`host` and `absent` are then a majority that has not seen those records. The node must notice it.
It can only if `absent` knows of the restart, so otherwise the fault ends with that restart.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Final

from restate_node.runtime.simulated.hosts import CrashKind
from restate_node.sim.faults.storage import Rollback
from restate_node.sim.history.events import CopyCorrupted
from restate_node.sim.world import LOG_STORE, NodeIncarnation, World

POLL_SECONDS: Final = 0.1
POLLS_MAX: Final = 30
REPLICATION_SECONDS: Final = 0.5


async def roll_back(fault: Rollback, world: World) -> None:
    """Roll a host back to an older copy of its data. Returns when all hosts are started again."""
    host, volume = fault.host, world.volume(fault.host)
    absent, *others = (name for name in world.hosts if name != host)
    was_whole = world.all_vote
    world.crash(host, CrashKind.KILLED)
    copy = volume.copy()
    world.start(host)
    if not was_whole or not await _all_learn_of_restart(world, host):
        return
    world.crash(absent, CrashKind.POWER_LOST)
    await asyncio.sleep(fault.seconds)
    for name in (host, *others):
        world.crash(name, CrashKind.POWER_LOST)
    volume.restore(copy, None if fault.is_whole else LOG_STORE)
    world.machines[host].has_lost_store = True
    world.recorder.add(CopyCorrupted(world.recorder.now(), host, LOG_STORE))
    world.start(host)
    world.start(absent)
    await asyncio.sleep(fault.seconds)
    for name in others:
        world.start(name)


async def _all_learn_of_restart(world: World, host: str) -> bool:
    for _ in range(POLLS_MAX):
        await asyncio.sleep(POLL_SECONDS)
        restarted = next((life for life in world.lives if life.host == host), None)
        if restarted and world.all_vote and all(_knows(life, restarted) for life in world.lives):
            return True
    return False


def _knows(life: NodeIncarnation, restarted: NodeIncarnation) -> bool:
    server, me = life.node.metadata_server, restarted.node.cache.me
    assert server is not None and me is not None, "`World.lives` has only nodes that are ready"
    voter = server.stored_nodes().node(me.id)
    return voter is not None and voter.stores_generation == me.generation


async def revert_running(
    host: str, world: World, change_metadata: Callable[[], Awaitable[None]]
) -> None:
    """Put back a snapshot of the host's volume that was taken while its node ran."""
    copy = world.volume(host).copy()
    await change_metadata()
    await asyncio.sleep(REPLICATION_SECONDS)
    world.crash(host, CrashKind.POWER_LOST)
    world.volume(host).restore(copy)
    world.machines[host].has_lost_store = True
    world.start(host)
