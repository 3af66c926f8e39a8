"""One seed: a cluster works under faults and is lost, and new nodes restore it.

    first full backup ─▶ transfers, faults ─▶ all machines lost ─▶ verify ─▶ restore, with faults
                      ─▶ on hold ─▶ release ─▶ idle: check ─▶ clients repeat all ─▶ idle: check

B1  each transfer is booked once on both accounts, or on none: the sum holds
B2  it is there if it was acknowledged before the restored time, and not if it came after it
B3  the backup verifies, has no gap, and after a quiet end lacks only the last seconds
B4  the restored cluster has all replicas, runs nothing on hold, and then completes all calls
B5  at further random times, the restored stores have lost and invented no message
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from dataclasses import dataclass
from math import inf
from typing import Final

from restate_node.protocol.backup.recovery_windows import Catalog
from restate_node.protocol.partition.rows import value_table
from restate_node.roles.worker.backup import distributed_upload
from restate_node.roles.worker.backup.archive import Archive
from restate_node.roles.worker.backup.catalog import find_catalog
from restate_node.roles.worker.backup.restore import restore
from restate_node.roles.worker.backup.workspace import FAILURES
from restate_node.roles.worker.replica.partition_store import PartitionStore
from restate_node.runtime.simulated.hosts import CrashKind
from restate_node.runtime.simulated.objects import ObjectFaults
from restate_node.runtime.simulated.patching import Patch, replaced
from restate_node.sim.history.timeline import Sink
from restate_node.sim.restoring.bank import Bank, idle_stores
from restate_node.sim.restoring.harness import HarnessRun
from restate_node.sim.restoring.messages import wrong_messages
from restate_node.sim.restoring.site import (
    BACKUP,
    URL,
    ConditionTimeout,
    NodeDied,
    Site,
    SiteOptions,
    until,
)
from restate_node.sim.restoring.verification import VerificationRun
from restate_node.sim.runner import run_to_end
from restate_node.sim.world import CLOCK_SKEW_MS_MAX
from restate_node.types.messages.backups import RestoreSpec, RestoreSummary
from restate_node.wire import value_splitter

TRANSFER_PAUSE_SECONDS: Final = 0.1
FAULTS: Final = 2
FAULT_SECONDS_MAX: Final = 2.0
QUIET_SECONDS: Final = 1.5
FURTHER_CUTS: Final = 6
RESTORES_MAX: Final = 30
TOLERANCE_MS: Final = 2 * CLOCK_SKEW_MS_MAX
LOST_MS_MAX: Final = 5 * BACKUP.upload_interval_ms
BUCKET_FAULTS: Final = ObjectFaults(0.1, 0.1, 0.05, 0.05)
READ_FAULTS: Final = ObjectFaults(cut_probability=0.03, short_probability=0.03)


@dataclass(frozen=True, slots=True)
class RestoreRunResult:
    """The result of a run. Without findings, all invariants hold."""

    findings: tuple[str, ...]
    summary: RestoreSummary | None
    transfers: int
    trace_hash: str


class _RestoreRun(HarnessRun):
    summary: RestoreSummary | None = None
    transfers = 0

    async def play(self) -> None:
        partitions = self.rng.choice((2, 3, 4))
        old = self.site(SiteOptions(("n1", "n2", "n3"), partitions))
        bank = Bank(old, self.loop.streams.stream("bank"), self.findings)
        await until(lambda: old.has_replicas(2), "the cluster starts")
        await bank.open(old)
        catalog = await self._work_and_fail(old, bank)
        self.transfers = len(bank.transfers)
        for _ in range(FURTHER_CUTS):
            await self._check_cut(self.archive(old), catalog)
        hosts = self.rng.choice((("m1",), ("m1", "m2"), ("m1", "m2", "m3")))
        new = self.site(SiteOptions(hosts), beside=old)
        times = catalog.ranges()[-1]
        to_ms = self.rng.choice((None, *(self.rng.randint(times.from_ms, times.to_ms),) * 3))
        order = RestoreSpec(URL, to_ms, partitions * self.rng.choice((1, 1, 1, 2, 3)))
        self.summary = await self._restore(new, order)
        await self._check_hold(new, bank)
        at_ms = self.summary.restored_ms
        await self._check(new, bank, at_ms - TOLERANCE_MS, (to_ms or inf) + TOLERANCE_MS)
        await self._repeat_some(new, bank)

    async def _work_and_fail(self, site: Site, bank: Bank) -> Catalog:
        busy = asyncio.ensure_future(bank.keep_busy(site, TRANSFER_PAUSE_SECONDS))
        await until(lambda: site.agent.status.restorable_ms, "the first full backup")
        for _ in range(FAULTS):
            site.world.heal()
            await asyncio.sleep(self.rng.uniform(0, FAULT_SECONDS_MAX / 4))
            self._strike(site)
            await asyncio.sleep(self.rng.uniform(0, FAULT_SECONDS_MAX))
        if ends_quietly := self.rng.random() < 0.5:
            site.world.heal()
            await until(lambda: site.has_replicas(2), "the cluster recovers")
            await asyncio.sleep(QUIET_SECONDS)
        site.lose()
        busy.cancel()
        site.world.bucket.faults, site.world.bucket.outage = ObjectFaults(), False
        lost_ms, catalog = self.clock.unix_ms(), await find_catalog(self.archive(site))
        self.findings += [f"B3 violated: {problem}" for problem in await self.problems(site)]
        if catalog.gaps():
            self.findings.append(f"B3 violated: the backup has the gaps {catalog.gaps()}")
        if ends_quietly and (age_ms := lost_ms - catalog.ranges()[-1].to_ms) > LOST_MS_MAX:
            self.findings.append(f"B3 violated: the last {age_ms} ms are not in the backup")
        return catalog

    async def _check_cut(self, archive: Archive, catalog: Catalog) -> None:
        times, workspace = catalog.ranges()[-1], self.workspace()
        order = RestoreSpec(URL, self.rng.randint(times.from_ms, times.to_ms))
        restored = await restore(archive, catalog, order, workspace, self.clock.unix_ms())
        stores = {
            one.partition.id: await PartitionStore.open(workspace.disk, one.partition.id, one.path)
            for one in restored.stores
        }
        self.findings += wrong_messages(stores)

    def _strike(self, site: Site) -> None:
        world, host = site.world, self.rng.choice(("n1", *site.world.hosts))
        fault = self.rng.choice(("kill", "power", "freeze", "isolation", "outage", "errors"))
        self.timeline.add(self.loop.time(), "nemesis", "fault", f"{fault} {host}")
        match fault:
            case "kill" | "power":
                world.crash(host, CrashKind.KILLED if fault == "kill" else CrashKind.POWER_LOST)
            case "freeze":
                world.pause(host)
            case "isolation":
                world.network.partition([[host], [one for one in world.hosts if one != host]])
            case "outage":
                world.bucket.outage = True
            case _:
                world.bucket.faults = BUCKET_FAULTS

    async def _restore(self, site: Site, order: RestoreSpec) -> RestoreSummary:
        """Repeat the restore until it succeeds, as an operator does.

        The founding node may die at any moment.
        """
        world, founder, reason = site.world, site.world.hosts[0], ""
        world.bucket.faults = READ_FAULTS
        if self.rng.random() < 0.5:
            dies_after = self.rng.uniform(0, 3)
            world.later(dies_after, lambda: world.crash(founder, CrashKind.POWER_LOST))
            world.later(dies_after + 0.2, lambda: world.start(founder))
        for _ in range(RESTORES_MAX):
            try:
                return await site.restore(order)
            except (NodeDied, *FAILURES) as error:
                reason = f"{type(error).__name__}: {error}"
                self.timeline.add(self.loop.time(), "operator", "refused", reason)
                await asyncio.sleep(0.3)
        raise ConditionTimeout(f"the restore fails: {reason}")

    async def _check_hold(self, site: Site, bank: Bank) -> None:
        attempts, copies = bank.attempts, min(2, len(site.world.hosts))
        await until(
            lambda: site.has_replicas(copies), "the restored partitions have their replicas"
        )
        if bank.attempts != attempts:
            self.findings.append("B4 violated: a handler has run while the cluster was on hold")
        await site.release()

    async def _check(self, site: Site, bank: Bank, needed_ms: float, absent_ms: float) -> None:
        self.findings += bank.wrong_bookings(await idle_stores(site), needed_ms, absent_ms)

    async def _repeat_some(self, site: Site, bank: Bank) -> None:
        """Resubmit some transfers: idempotency keys must hold, and lost transfers must succeed."""
        repeated = self.rng.sample(bank.transfers, min(12, len(bank.transfers)))
        for transfer in bank.transfers:
            transfer.acknowledged_ms = None
        await asyncio.gather(*(bank.submit(site, transfer) for transfer in repeated))
        await self._check(site, bank, inf, inf)


def run_seed(seed: int, bug: Sequence[Patch] = (), sink: Sink | None = None) -> RestoreRunResult:
    """Run one seed that loses its cluster and restores it.

    Every third seed stores all values in pieces, like large values. In every second seed, the
    leaders upload even the smallest backup round.
    """
    pieces = [
        replaced(value_splitter, "INLINE_BYTES_MAX", 2),
        replaced(value_table, "KEPT_MS", 1500),
    ]
    if seed % 3 == 0:
        bug = [*pieces, *bug]
    if seed % 2 == 0:
        bug = [replaced(distributed_upload, "ALONE_BYTES_MAX", 0), *bug]
    run = run_to_end(lambda loop: _RestoreRun(loop, sink), seed, bug)
    return RestoreRunResult(run.first_findings(), run.summary, run.transfers, run.loop.log.digest())


def prove_seed(
    seed: int, bug: Sequence[Patch] = (), sink: Sink | None = None
) -> tuple[int, tuple[str, ...]]:
    """Run one seed of the scenario in `verification`.

    Returns the number of its restores, and its findings.
    """
    run = run_to_end(lambda loop: VerificationRun(loop, sink), seed, bug)
    return run.restores, run.first_findings()
