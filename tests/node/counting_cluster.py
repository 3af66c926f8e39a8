"""A cluster of the fixture with an object that counts, for tests that harm its machines."""

from __future__ import annotations

import asyncio
from contextlib import AbstractAsyncContextManager

import restate

from restate_node import testing
from restate_node.testing.machines import Machine

counter = restate.VirtualObject("Counter")


@counter.handler()
async def increment(ctx: restate.ObjectContext) -> int:
    ctx.set("count", count := (await ctx.get("count") or 0) + 1)
    return count


def counting_cluster(
    nodes: int, partitions: int = 2
) -> AbstractAsyncContextManager[testing.Cluster]:
    return testing.cluster(restate.app([counter]), nodes=nodes, partitions=partitions)


def machines_of(cluster: testing.Cluster) -> list[Machine]:
    return list(cluster._parts.machines.by_name.values())


async def add(cluster: testing.Cluster, key: str) -> int:
    return await cluster.call(f"Counter/{key}/increment")


async def run_for(seconds: float) -> None:
    """Let this time pass for the nodes. The fixture would skip a plain sleep."""
    loop = asyncio.get_running_loop()
    end_s = loop.time() + seconds
    while loop.time() < end_s:  # noqa: ASYNC110
        await asyncio.sleep(0.5)
