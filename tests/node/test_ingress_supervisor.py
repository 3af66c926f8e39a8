"""A simulated node with one ingress process."""

from __future__ import annotations

import asyncio
from dataclasses import replace

from restate_node.node.ingress.child import VIEW_AGE_S_MAX
from restate_node.node.ingress.supervisor import SILENT_S_MAX
from restate_node.runtime.simulated.hosts import Death
from restate_node.runtime.simulated.loop import simulate
from restate_node.runtime.simulated.node_logs import NodeLogs
from restate_node.sim.history.recorder import Recorder
from restate_node.sim.history.timeline import Timeline
from restate_node.sim.scenario import Scenario
from restate_node.sim.world import World, WorldOptions
from restate_node.types import metrics
from restate_node.types.metadata import MetadataKind

OPTIONS = WorldOptions(("n1",), replication=1, partitions=1, scenario=Scenario(processes=2))


def simulated(test):
    """Run a test with the world, the ready node, and the lives of its ingress processes."""

    async def main(loop) -> None:
        findings, children = [], []
        recorder = Recorder(loop, Timeline(loop.trace))
        world = World(loop, OPTIONS, recorder, findings.append, lambda _: None, children.append)
        world.start("n1")
        await asyncio.sleep(3)
        assert world.all_ready
        await test(world, world.lives[0].node, children)
        assert findings == []

    def run() -> None:
        with NodeLogs().captured():
            simulate(1, main)

    return run


@simulated
async def test_a_process_with_an_old_schema_gets_no_clients(world, node, children) -> None:
    """Goal: a client sees what it has registered. Method: change the schema, and ask at once."""
    node.cache.install(MetadataKind.SCHEMA, replace(node.cache.schema.value, version=7))
    assert node.parts.supervisor.choose() is None
    await node.synchronize()
    assert children[0].ingress.cache.schema.value.version == 7
    assert node.parts.supervisor.choose() == 1


@simulated
async def test_a_process_confirms_a_large_schema_once_it_has_it(world, node, children) -> None:
    """Goal: as above, if the process needs several turns. Method: a schema of 1 MB."""
    large = replace(node.cache.schema.value, version=7, subscriptions=("x" * 1_000_000,))
    node.cache.install(MetadataKind.SCHEMA, large)
    await node.synchronize()
    assert children[0].ingress.cache.schema.value == large
    assert node.parts.supervisor.choose() == 1


@simulated
async def test_a_hanging_process_is_avoided_and_replaced(world, node, children) -> None:
    """Goal: a frozen process costs only its own clients. Method: freeze it."""
    world.loop.pause(children[0].incarnation)
    await asyncio.sleep(3)
    assert node.parts.supervisor.choose() is None
    await asyncio.sleep(SILENT_S_MAX)
    assert [child.incarnation.alive for child in children] == [False, True]
    assert node.parts.supervisor.choose() == 1


@simulated
async def test_a_process_shares_the_fate_of_the_main_one(world, node, children) -> None:
    """Goal: it neither hides a frozen node nor outlives it. Method: freeze, resume, kill."""
    world.pause("n1")
    await asyncio.sleep(VIEW_AGE_S_MAX + SILENT_S_MAX)
    assert "does not answer" in children[0].ingress.no_room()
    world.resume("n1")
    await asyncio.sleep(1)
    assert children[0].ingress.no_room() is None and children[0].incarnation.alive
    world.crash("n1", Death.KILLED)
    assert not children[0].incarnation.alive


@simulated
async def test_a_process_knows_the_time_and_the_disk_of_its_node(world, node, children) -> None:
    """Goal: it computes delays and rejects work like its node. Method: change clock and disk."""
    world.turn_clock("n1", 3_600_000)
    world.medium("n1").capacity_bytes = 1
    await asyncio.sleep(1)
    assert abs(children[0].ingress.clock.unix_ms() - node.clock.unix_ms()) <= 1
    assert "disk of this node is full" in children[0].ingress.no_room()


@simulated
async def test_a_failed_start_is_retried_with_pauses(world, node, children) -> None:
    """Goal: the node neither stops nor spins. Method: starts fail for five seconds."""
    attempts = []

    def fail(*arguments):
        attempts.append(arguments)
        raise OSError("no memory")

    node.ports.processes.start = fail
    world.kill_child("n1", 1)
    await asyncio.sleep(5)
    assert 3 <= len(attempts) <= 7
    del node.ports.processes.start
    await asyncio.sleep(10)
    assert world.all_ready


@simulated
async def test_metrics_count_once_and_outlive_their_process(world, node, children) -> None:
    """Goal: counters of the node never fall. Method: count in two processes, and kill both."""
    duration = (metrics.INGRESS_DURATION, "Greeter", "call")
    for _ in range(2):
        children[-1].ingress.meters.counts[metrics.INGRESS_CONNECTIONS_OPENED] += 3
        children[-1].ingress.meters.summaries[duration].observe(0.25)
        await asyncio.sleep(1)
        world.kill_child("n1", 1)
        await asyncio.sleep(2)
    meters = node.ports.meters
    assert meters.counts[metrics.INGRESS_CONNECTIONS_OPENED] == 6
    assert meters.counts[metrics.INGRESS_CONNECTIONS_CLOSED] == 6
    assert meters.summaries[duration].read() == (2, 0.5, (0.25,) * 4)
