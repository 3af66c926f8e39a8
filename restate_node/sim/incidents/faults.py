"""An incident: a fault of all nodes, and an everyday event while it lasts."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine, Mapping
from contextlib import suppress
from itertools import permutations
from random import Random
from typing import Final, TypeAlias

from restate_node.cluster.partition_client import LeaderTimeout
from restate_node.node.node import Node
from restate_node.runtime.ports import CertificateRefused, Swimlane
from restate_node.runtime.simulated.hosts import CrashKind
from restate_node.runtime.simulated.links import FirewallRule, LinkOptions
from restate_node.sim.faults.disks import SLOW_SECONDS
from restate_node.sim.restoring.site import Site
from restate_node.types.messages.invocations import ReadRows, Rows

FAULT_SECONDS: Final = 45.0
PAUSE_SECONDS: Final = 5.0
SATURATED: Final = LinkOptions(1.3, 0.1, 1.5, bytes_per_second=100_000)
"""The quality of a saturated link, on which each packet waits in a queue of a second and a half."""

Fault: TypeAlias = Callable[[Site, Random], Coroutine[object, object, None]]
"""A fault of all nodes, which lasts until the function returns."""
Event: TypeAlias = Callable[[Site, Random, str], Coroutine[object, object, None]]
"""An everyday event that happens to one host."""


async def _certificates_expire(site: Site, _: Random) -> None:
    site.world.network.connect_error = CertificateRefused("certificate has expired")
    await asyncio.sleep(FAULT_SECONDS)


async def _new_connections_time_out(site: Site, _: Random) -> None:
    for client, server in permutations(site.world.hosts, 2):
        site.world.network.block(client, server, FirewallRule.DROP_NEW)
    await asyncio.sleep(FAULT_SECONDS)


async def _disks_are_slow(site: Site, rng: Random) -> None:
    for host in site.world.hosts:
        site.world.volume(host).slow_seconds = rng.choice(SLOW_SECONDS)
        await asyncio.sleep(rng.uniform(0, 1))
    await asyncio.sleep(FAULT_SECONDS)
    for host in site.world.hosts:
        site.world.volume(host).slow_seconds = 0.0


async def _nodes_pause(site: Site, rng: Random) -> None:
    """Pause all nodes three times, as when their hypervisor or their shared storage stalls."""

    async def pause(host: str, seconds: float) -> None:
        await asyncio.sleep(rng.uniform(0, 1))
        site.world.pause(host)
        await asyncio.sleep(seconds + rng.uniform(0, 1))
        site.world.resume(host)

    for seconds in (3, 5, 8):
        pauses = (pause(host, seconds) for host in site.world.hosts)
        await asyncio.gather(asyncio.sleep(FAULT_SECONDS / 3), *pauses)


async def _links_are_slow(site: Site, _: Random) -> None:
    for source, target in permutations(site.world.hosts, 2):
        site.world.network.shape(source, target, SATURATED, both_ways=False)
    await asyncio.sleep(FAULT_SECONDS)


async def _object_store_is_gone(site: Site, _: Random) -> None:
    site.world.bucket.outage = True
    await asyncio.sleep(FAULT_SECONDS)


async def _nothing(_site: Site, _rng: Random, _host: str) -> None:
    """Cause no event, so that the fault comes alone."""


async def _query(site: Site, _: Random, host: str) -> None:
    async def read(node: Node) -> None:
        for partition in node.cache.partition_table.value.partitions.values():
            with suppress(LeaderTimeout):
                await node.parts.calls.call(
                    partition.key_range.start, lambda one: ReadRows(one, "state"), Rows
                )

    await site.ask(host, read)


async def _pause(site: Site, _: Random, host: str) -> None:
    site.world.pause(host)
    await asyncio.sleep(PAUSE_SECONDS)
    site.world.resume(host)


async def _reset_connection(site: Site, rng: Random, host: str) -> None:
    peer = rng.choice([other for other in site.world.hosts if other != host])
    for lane in rng.sample(list(Swimlane), len(Swimlane)):
        if site.world.network.reset(host, peer, lane):
            return


async def _reset_link(site: Site, rng: Random, host: str) -> None:
    peer = rng.choice([other for other in site.world.hosts if other != host])
    site.world.network.reset(host, peer)


async def _restart(site: Site, _: Random, host: str) -> None:
    site.world.crash(host, CrashKind.KILLED)
    await asyncio.sleep(2)
    site.world.start(host)


FAULTS: Final[Mapping[str, Fault]] = {
    "certificates expire": _certificates_expire,
    "new connections time out": _new_connections_time_out,
    "disks are slow": _disks_are_slow,
    "nodes pause": _nodes_pause,
    "links are slow": _links_are_slow,
    "object store is gone": _object_store_is_gone,
}
EVENTS: Final[Mapping[str, Event]] = {
    "alone": _nothing,
    "query": _query,
    "pause": _pause,
    "reset connection": _reset_connection,
    "reset link": _reset_link,
    "restart": _restart,
}
STOPPING: Final = (_pause, _restart)
"""The events that stop a node. Its failover repeats the steps that it runs, in any incident."""
