"""Slow disks and busy nodes delay an election, but do not prevent it. In virtual time."""

from __future__ import annotations

import asyncio
from dataclasses import replace
from itertools import permutations

import pytest

from restate_node import testing
from restate_node.testing.machines import Machine
from tests.node.counting_cluster import add, counting_cluster, machines_of, run_for

PARTITIONS = 6


def by_leadership(cluster: testing.Cluster, *, last_leads: bool) -> list[Machine]:
    """The machines, with the leader of the metadata store at one end."""
    return sorted(
        machines_of(cluster), key=lambda one: one.node.metadata_server.replica.leads == last_leads
    )


async def serves_within(cluster: testing.Cluster, seconds: int) -> None:
    left = iter(range(seconds))
    while not all(map(cluster._parts.machines.leader_of, range(PARTITIONS))):
        assert next(left, None) is not None, "a partition has no leader"
        await run_for(1)
    calls = asyncio.gather(*(add(cluster, str(key)) for key in range(2 * PARTITIONS)))
    while not calls.done():
        assert next(left, None) is not None, "a call has no answer"
        await run_for(1)
    assert set(calls.result()) == {1}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("syncs_s", "last_leads"),
    [
        ((1, 1, 1), False),
        ((3, 3, 3), True),
        ((0, 3, 0), True),
        ((3, 3, 3), False),
        ((8, 8, 8), True),
    ],
)
def test_a_failover_on_slow_disks(syncs_s: tuple[int, ...], last_leads: bool) -> None:
    """Goal: it takes a bounded number of syncs, however long each is. How: lose the last node."""

    async def story() -> None:
        async with counting_cluster(3, PARTITIONS) as cluster:
            machines = by_leadership(cluster, last_leads=last_leads)
            for machine, sync_s in zip(machines, syncs_s, strict=True):
                machine.volume.slow_seconds = sync_s
            cluster.kill(machines[-1].name)
            await serves_within(cluster, 60 * max(syncs_s))

    testing.run(story, seed=2)


def test_a_start_on_a_slow_disk() -> None:
    """Goal: a single node joins and leads. How: a sync takes longer than a request's timeout."""

    async def story() -> None:
        async with counting_cluster(1, PARTITIONS) as cluster:
            [machine] = machines_of(cluster)
            cluster.kill(machine.name)
            machine.volume.slow_seconds = 6
            cluster._parts.machines.start(machine.name)
            await serves_within(cluster, 180)

    testing.run(story, seed=2)


@pytest.mark.slow
@pytest.mark.parametrize("lost", ["n1", "n2", "n3"])
def test_a_failover_between_busy_nodes(lost: str) -> None:
    """Goal: timeouts grow until answers fit into them. How: each answer takes 1.4 s."""

    async def story() -> None:
        async with counting_cluster(3, PARTITIONS) as cluster:
            network = cluster._parts.machines.network
            late = replace(network.links.default, delay_seconds_min=0.7, delay_seconds_max=0.8)
            for pair in permutations(cluster.nodes, 2):
                network.shape(*pair, late)
            await run_for(10)
            cluster.kill(lost)
            await serves_within(cluster, 120)

    testing.run(story, seed=2)
