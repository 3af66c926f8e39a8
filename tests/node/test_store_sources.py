"""A node starts beside a bucket that is slow or silent."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import replace

import pytest

from restate_node.runtime.simulated.hosts import CrashKind
from restate_node.runtime.simulated.objects import ObjectFaults, SimBucket
from restate_node.sim.restoring.harness import HarnessRun
from restate_node.sim.restoring.site import Site, SiteOptions, until
from restate_node.sim.runner import run_to_end
from restate_node.sim.scenario import Scenario, SnapshotPolicy
from restate_node.sim.workloads.state_writes import write_to
from restate_node.types.messages.processors import REPOSITORY
from restate_node.types.options.backup import BackupOptions

SILENT = ObjectFaults(slow_factor=1e7)
PARTITIONS = 5
"""One more than a node downloads at a time."""


def after_lost_stores(
    case: Callable[[Site], Awaitable[None]], hosts: tuple[str, ...], every: int = 3
) -> None:
    """The logs are trimmed, and the last host is down and has lost its partition stores."""

    class Run(HarnessRun):
        async def play(self) -> None:
            scenario = Scenario(SnapshotPolicy(every_records=every), replacement_delay_ms=None)
            site = self.site(SiteOptions(hosts, PARTITIONS, BackupOptions(), scenario))
            await until(lambda: site.has_replicas(min(2, len(hosts))), "the cluster starts")
            life = site.world.lives[0]

            async def write_and_trim(node) -> None:
                for partition in node.cache.partition_table.value.partitions.values():
                    while not await life.bifrost.trim_point(partition.log_id):
                        await write_to(life, node.parts.calls, partition, bytes(4000))
                        await asyncio.sleep(0.2)

            await site.ask(life.host, write_and_trim)
            await asyncio.sleep(2)
            site.world.crash(hosts[-1], CrashKind.KILLED)
            volume = site.world.volume(hosts[-1])
            for path in [path for path in volume.stores if path.startswith("db/")]:
                volume.lose(path)
            await case(site)

    assert run_to_end(lambda loop: Run(loop), 1, ()).findings == []


def sources(site: Site) -> list[int | None]:
    node = site.world.machines["n2"].node
    statuses = node.partitions.statuses() if node and node.partitions else []
    return [one.transfer and one.transfer.source for one in statuses]


@pytest.mark.slow_after(1)
@pytest.mark.medium
@pytest.mark.parametrize("is_downloading", [False, True])
def test_peers_replace_a_silent_repository(is_downloading: bool) -> None:
    """Goal: within seconds, and a slow download counts as a transfer, also while it waits for a
    slot. How: the bucket falls silent before the node starts, or during its downloads.
    """

    async def case(site: Site) -> None:
        bucket = site.world.bucket
        if is_downloading:
            bucket.quirks = replace(bucket.quirks, link_bytes_per_second=2500)
            site.world.start("n2")
            await until(lambda: sources(site) == [REPOSITORY] * PARTITIONS, "all report a download")
        bucket.faults = SILENT
        site.world.start("n2")
        await until(lambda: site.has_replicas(2), "the replicas are back")

    after_lost_stores(case, ("n1", "n2"))


@pytest.mark.medium
def test_a_slow_repository_serves_if_it_is_the_only_source(monkeypatch: pytest.MonkeyPatch) -> None:
    """Goal: the short limit does not lock a node out. How: each request takes four seconds."""

    async def case(site: Site) -> None:
        monkeypatch.setattr(SimBucket, "seconds", lambda _: 2.0)
        site.world.start("n1")
        await asyncio.sleep(60)
        await until(lambda: site.has_replicas(1), "the replicas are back")

    # A lone node trims up to its own store, so the snapshot must not lag behind that.
    after_lost_stores(case, ("n1",), every=1)


def test_a_restarted_uploader_knows_that_it_has_not_read_the_backup() -> None:
    """Goal: no age means an empty backup only after a read. How: restart while the bucket hangs."""

    class Run(HarnessRun):
        async def play(self) -> None:
            site = self.site(SiteOptions(("n1",)))
            await until(lambda: site.world.lives and site.agent.facts().age_ms, "a full backup")
            assert not site.agent.facts().is_unread
            site.world.crash("n1", CrashKind.KILLED)
            site.world.bucket.faults = SILENT
            site.start()
            await until(lambda: site.world.lives and site.agent.uploader, "it uploads again")
            assert site.agent.facts().age_ms is None and site.agent.facts().is_unread

    assert run_to_end(lambda loop: Run(loop), 1, ()).findings == []
