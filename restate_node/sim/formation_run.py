"""Forms a new cluster as `sim.formation` has planned: starts the hosts, gives the operators'
orders, and kills one node.

It ends when everything was done once; the caller checks whether a cluster exists.
"""

from __future__ import annotations

import asyncio
from random import Random
from typing import Final

from restate_node.cluster.metadata.errors import MetadataUnavailable
from restate_node.node.start.join import default_configuration
from restate_node.runtime.simulated.hosts import CrashKind
from restate_node.sim.formation import EarlyCrash, Formation
from restate_node.sim.world import World

PAUSE_SECONDS: Final = 0.2
START_SECONDS_MAX: Final = 0.3


async def form_cluster(world: World, formation: Formation, rng: Random) -> None:
    """Form the cluster. Returns when all hosts run and every operator has an answer."""
    async with asyncio.TaskGroup() as group:
        for host in formation.ordered:
            group.create_task(provision(world, host))
        for host, seconds in formation.starts:
            await asyncio.sleep(seconds + rng.uniform(0, START_SECONDS_MAX))
            world.start(host)
            if formation.death is not None and formation.death.host == host:
                group.create_task(_die(world, formation.death))


async def _die(world: World, death: EarlyCrash) -> None:
    await asyncio.sleep(death.after_seconds)
    world.crash(death.host, CrashKind.KILLED)
    await asyncio.sleep(death.down_seconds)
    world.start(death.host)


async def provision(world: World, host: str) -> None:
    """Repeat `restatectl provision` at the host until it answers that a cluster exists."""
    machine = world.machines[host]
    answers: list[bool] = []

    async def order() -> None:
        assert machine.node is not None
        try:
            wanted = default_configuration(machine.node.options)
            answers.append(await machine.node.provision(wanted))
        except MetadataUnavailable:
            return

    while not answers:
        await asyncio.sleep(PAUSE_SECONDS)
        life = machine.incarnation
        if machine.node is None or life is None or not life.alive:
            continue
        ordering = world.loop.spawn(life, order(), "restatectl provision")
        while life.alive and not ordering.done():  # noqa: ASYNC110 - a killed task never ends
            await asyncio.sleep(PAUSE_SECONDS)
