"""One seed: calls fill the small disks of three nodes with log, while little data stays alive.

    steady writes, more than a disk holds ─▶ the bucket fails? ─▶ a burst, until the disks are full
                                          ─▶ a node restarts? ─▶ no operator acts: check

The seed chooses the snapshot settings and the backup. No snapshot is due by its settings within a
run, and the trim delay is longer than a run.

E1  under steady writes, no disk becomes full
E2  disks that are full of log take new calls within a minute, and no call is lost
E3  a trim overtakes the backup only if its bucket fails, and afterwards the backup continues
L6  a trim passes the newest snapshot only if the bucket fails
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from math import inf
from typing import Final

from restate_node.node.node import Node
from restate_node.runtime.simulated.hosts import CrashKind
from restate_node.runtime.simulated.loop import SimLoop
from restate_node.runtime.simulated.patching import Patch
from restate_node.runtime.waiters import wait_at_most
from restate_node.sim.checkers import trim_below_durable
from restate_node.sim.checkers.checker import violations
from restate_node.sim.history.disks import DiskFilled, RepositoryFailed
from restate_node.sim.history.events import DurabilityRule
from restate_node.sim.history.timeline import Sink
from restate_node.sim.probes.cluster import Probes
from restate_node.sim.restoring.bank import Bank, idle_stores
from restate_node.sim.restoring.harness import HarnessRun
from restate_node.sim.restoring.site import URL, NodeDied, SiteOptions, until
from restate_node.sim.runner import run_to_end
from restate_node.sim.scenario import PollIntervals, Scenario, SnapshotPolicy
from restate_node.sim.workloads.state_writes import write_to
from restate_node.types.options.backup import BackupOptions

HOSTS: Final = ("n1", "n2", "n3")
DISK_BYTES: Final = 2_000_000
FILLING_BYTES: Final = 16_000
"""The size of one write. Each write replaces the former one, so only the log grows."""
STEADY_PAUSE_SECONDS: Final = 0.4
BURST_WRITES_MAX: Final = 600
LINK_BYTES_PER_SECOND: Final = 100_000
"""A bandwidth so low that the backup falls behind the burst."""
RECOVERY_SECONDS_MAX: Final = 60.0
HOUR_MS: Final = 3_600_000
PACE: Final = PollIntervals(flush=5.0, snapshot_check=1.0, repository_poll=30.0, durability=5.0)
POLICIES: Final = (
    None,
    SnapshotPolicy(),
    SnapshotPolicy(every_records=10_000),
    SnapshotPolicy(every_ms=HOUR_MS),
    SnapshotPolicy(every_records=10_000, retained=3),
)
BACKUPS: Final = (
    BackupOptions(),
    BackupOptions(destination=URL),
    BackupOptions(destination=URL, upload_interval_ms=120_000),
)


@dataclass(frozen=True, slots=True)
class SpaceResult:
    """The result of a run. Without findings, all invariants hold."""

    findings: tuple[str, ...]
    settings: str
    recovery_seconds: float


class _SpaceRun(HarnessRun):
    progress_code = "E2"

    def __init__(self, loop: SimLoop, sink: Sink | None) -> None:
        super().__init__(loop, sink)
        policy, backup = self.rng.choice(POLICIES), self.rng.choice(BACKUPS)
        self._has_backup = backup.destination is not None
        self._bucket_fails = self.rng.random() < 0.35
        upload = f"backup every {backup.upload_interval_ms} ms" if self._has_backup else "no backup"
        self.settings = f"{policy}, {upload}, bucket {'fails' if self._bucket_fails else 'works'}"
        self.recovery_seconds = inf
        scenario = Scenario(snapshots=policy, trim_delay_ms=HOUR_MS, replacement_delay_ms=None)
        self._options = SiteOptions(HOSTS, 2, backup, scenario)
        self._recorder.add(DurabilityRule(0.0, "balanced" if policy else "replica-set-only", 2))

    def patches(self) -> Sequence[Patch]:
        return [*PACE.patches(), *Probes(self._recorder, ()).trim_patches()]

    async def play(self) -> None:
        site = self._site = self.site(self._options)
        for host in HOSTS:
            self._recorder.add(DiskFilled(self.loop.time(), host))
            volume = site.world.volume(host)
            volume.options = replace(volume.options, size_bytes=DISK_BYTES)
            volume.capacity_bytes = DISK_BYTES
        bank = Bank(site, self.loop.streams.stream("bank"), self.findings)
        await until(lambda: site.has_replicas(2), "the cluster starts")
        await bank.open(site)
        await until(lambda: not self._has_backup or site.agent.status.restorable_ms, "a backup")
        busy = asyncio.ensure_future(bank.keep_busy(site, 2.0))
        await self._write_steadily()
        bucket = site.world.bucket
        bucket.quirks = replace(bucket.quirks, link_bytes_per_second=LINK_BYTES_PER_SECOND)
        bucket.outage = self._bucket_fails
        if self._bucket_fails:
            self._recorder.add(RepositoryFailed(self.loop.time()))
        await self._fill()
        busy.cancel()
        await self._recover(bank)
        if self._has_backup and not self._bucket_fails:
            await site.ask(HOSTS[0], self._check_trims)
        bucket.outage = False
        wrong = bank.wrong_bookings(await idle_stores(site), inf, inf)
        self.findings += [f"E2 violated: {text.partition(': ')[2]}" for text in wrong]
        if self._has_backup:
            await self._check_backup()
        self.findings += map(str, violations([trim_below_durable.CHECKER], self._recorder.history))

    def _full(self) -> list[str]:
        return [life.host for life in self._site.world.lives if not life.node.disk_watch.has_room]

    async def _write(self) -> None:
        life, filling = self.rng.choice(self._site.world.lives), self.rng.randbytes(FILLING_BYTES)

        async def write(node: Node) -> None:
            partition = self.rng.choice(list(node.cache.partition_table.value.partitions.values()))
            await wait_at_most(0.2, write_to(life, node.parts.calls, partition, filling))

        with suppress(NodeDied):
            await self._site.ask(life.host, write)

    async def _write_steadily(self) -> None:
        for _ in range(DISK_BYTES // FILLING_BYTES):
            await self._write()
            await asyncio.sleep(STEADY_PAUSE_SECONDS)
            if full := self._full():
                self.findings.append(f"E1 violated: the disk of {full[0]} is full")
                return

    async def _fill(self) -> None:
        """Write until two disks are full, so that no log has two log servers with free space."""
        for _ in range(BURST_WRITES_MAX):
            if len(self._full()) > 1:
                return
            await self._write()
        self.findings.append("the burst has not filled the disks")

    async def _recover(self, bank: Bank) -> None:
        world, began = self._site.world, self.loop.time()
        if self.rng.random() < 0.4:
            world.crash(self.rng.choice(HOSTS), self.rng.choice(list(CrashKind)))
            world.heal()
            world.bucket.outage = self._bucket_fails
        while (
            self._full() or not world.all_ready or not await bank.submit(self._site, bank.invent())
        ):
            if self.loop.time() - began > RECOVERY_SECONDS_MAX:
                self.findings.append(f"E2 violated: after a minute, {self._full()} are still full")
                return
            await asyncio.sleep(0.5)
        self.recovery_seconds = self.loop.time() - began

    async def _check_trims(self, node: Node) -> None:
        for partition in node.cache.partition_table.value.partitions.values():
            trim_point = await node.parts.log.bifrost.trim_point(partition.log_id)
            workers = [life.node.parts.worker for life in self._site.world.lives]
            agents = [worker.backup for worker in workers if worker and worker.backup]
            uploaded = max(agent.uploaded(partition.id) for agent in agents)
            if 0 < uploaded < trim_point:
                self.findings.append(
                    f"E3 violated: log {partition.log_id} is trimmed up to LSN {trim_point}, and "
                    f"uploaded up to {uploaded}"
                )

    async def _check_backup(self) -> None:
        site, since_ms = self._site, self.clock.unix_ms()
        for _ in range(int(RECOVERY_SECONDS_MAX)):
            with suppress(NodeDied):
                await site.ask(site.world.lives[0].host, lambda _: site.agent.upload_now())
            if (site.agent.status.restorable_ms or 0) > since_ms:
                break
            await asyncio.sleep(1)
        else:
            self.findings.append(f"E3 violated: the backup does not continue: {site.agent.status}")
        if site.agent.status.gap is not None and not self._bucket_fails:
            self.findings.append("E3 violated: the backup has a gap, although its bucket works")


def run_seed(seed: int, bug: Sequence[Patch] = (), sink: Sink | None = None) -> SpaceResult:
    """Run one seed in which logs fill the disks."""
    run = run_to_end(lambda loop: _SpaceRun(loop, sink), seed, bug)
    return SpaceResult(run.first_findings(), run.settings, run.recovery_seconds)
