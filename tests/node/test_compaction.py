"""When a node compacts its stores by itself."""

from __future__ import annotations

import asyncio
from dataclasses import dataclass

import pytest

from restate_node.node.health.compaction import Compactor
from restate_node.node.health.disk_space_monitor import DiskSpaceMonitor
from restate_node.runtime.ports import StoreFull
from restate_node.runtime.simulated.disk import SimDisk
from restate_node.runtime.simulated.hosts import SimClock
from tests.node.node_world import NodeWorld, run


@dataclass
class Database:
    size_bytes: int
    is_busy: bool = False
    """It gets new writes all the time."""
    failures: int = 0
    compactions: int = 0
    deleted_share_max: float = 1.0
    column_families: int = 1

    async def compact(self, kept_share: float = 0.0) -> None:
        await asyncio.sleep(1)
        self.compactions += 1
        if self.compactions <= self.failures:
            raise StoreFull("no space")
        self.deleted_share_max = 1.0 if self.is_busy else kept_share


@pytest.mark.parametrize(
    ("free_bytes", "database", "compactions"),
    [
        (200_000, Database(190_000), 0),
        (70_000, Database(300_000), 1),
        (70_000, Database(300_000, is_busy=True), 5),
        (70_000, Database(10_000, is_busy=True), 0),
        (70_000, Database(300_000, deleted_share_max=0.05), 0),
        (10_000, Database(300_000, deleted_share_max=0.05), 1),
        (10_000, Database(300_000), 1),
        (10_000, Database(300_000, failures=1), 2),
        (10_000, Database(300_000, is_busy=True), 33),
        (10_000, Database(1_000, is_busy=True), 0),
    ],
)
def test_only_a_short_disk_starts_compactions(
    free_bytes: int, database: Database, compactions: int
) -> None:
    """Goal: it frees space when that matters, and otherwise rests. How: 100 s on a disk of 400 kB,
    which is full below 40 kB.
    """

    async def scenario(world: NodeWorld) -> None:
        volume, clock = world.volume("node-1"), SimClock(world.loop)
        volume.capacity_bytes = free_bytes
        monitor = DiskSpaceMonitor(SimDisk(volume, world.loop.boot("node-1")), clock)
        running = asyncio.create_task(Compactor(lambda: {"db/0": database}).run(monitor, clock))
        await asyncio.sleep(100)
        running.cancel()
        assert database.compactions == compactions

    run(scenario)
