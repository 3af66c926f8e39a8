"""One seed: a cluster proves its backup while its clock jumps, and its bucket misbehaves.

    first full backup ─▶ transfers; one fault after another; diagnosis, and then a trial restore
                      ─▶ no faults: the backup becomes healthy ─▶ restores to random times

B6  whenever the diagnosis calls the backup healthy, a restore has each transfer that was confirmed
    an upload interval and five seconds earlier. Corruption may be unseen until the next check, or
    the next verification if the file is still listed
B7  a restore to a time has each transfer that was confirmed before it and no later one, or it is
    refused.
"""

from __future__ import annotations

import asyncio
from dataclasses import replace
from math import inf
from typing import Final, NamedTuple

from restate_node.protocol.diagnosis.backups import UPLOAD_MS_MAX, backup_of
from restate_node.protocol.diagnosis.catalog import FindingCode
from restate_node.protocol.diagnosis.evaluation import judge
from restate_node.protocol.partition.rows import tables
from restate_node.protocol.partition.rows.invocation_table import read_invocation
from restate_node.roles.worker.backup.archive import Archive
from restate_node.roles.worker.backup.catalog import find_catalog
from restate_node.roles.worker.backup.restore import restore
from restate_node.roles.worker.backup.workspace import FAILURES
from restate_node.roles.worker.replica.partition_store import PartitionStore
from restate_node.runtime.simulated.hosts import CrashKind
from restate_node.runtime.simulated.objects import ObjectStoreQuirks, SimBucket
from restate_node.sim.restoring.bank import Bank
from restate_node.sim.restoring.harness import HarnessRun
from restate_node.sim.restoring.site import (
    BACKUP,
    URL,
    ConditionTimeout,
    NodeDied,
    SiteOptions,
    until,
)
from restate_node.types.diagnosis.findings import Severity
from restate_node.types.messages.backups import RestoreSpec

OPTIONS: Final = replace(
    BACKUP, upload_interval_ms=1000, full_interval_ms=600_000, verify_interval_ms=30_000
)
UNSEEN_LOSS_SECONDS: Final = 20.0
"""How long a lost file may go unnoticed: the pause between two checks of so few files, plus one
check."""
UNSEEN_CHANGE_SECONDS: Final = OPTIONS.verify_interval_ms / 1000 + 10
FAULTS: Final = 3
FAULT_SECONDS_MAX: Final = 9.0
TRANSFER_PAUSE_SECONDS: Final = 1.0
POLL_SECONDS: Final = 2.0
RECOVERY_SECONDS_MAX: Final = 240.0
TIMES: Final = 8
TOLERANCE_SECONDS: Final = 0.5
STEPS_MS: Final = (3_600_000, -3_600_000, 30_000, -30_000, 400 * 86_400_000)
QUIRKS: Final = {
    "412": ObjectStoreQuirks(refuses_writes_with=412),
    "409": ObjectStoreQuirks(refuses_writes_with=409),
    "expired": ObjectStoreQuirks(has_expired_credentials=True),
    "slow": ObjectStoreQuirks(link_bytes_per_second=2000),
}
FAULT_NAMES: Final = (*QUIRKS, "clock", "clock", "clock", "lose", "lose", "tamper", "archive")
UNHEALTHY: Final = frozenset(
    code.text
    for code in (FindingCode.BACKUP_FAILS, FindingCode.BACKUP_DAMAGED, FindingCode.BACKUP_BEHIND)
)


class _RestoredTransfers(NamedTuple):
    """The bank transfers that a restored cluster contains, or why the restore has failed."""

    transfers: frozenset[str]
    failure: str | None = None


class VerificationRun(HarnessRun):
    """One run that verifies a backup.

    Its checks use the world's time, whatever the cluster's clock shows.
    """

    restores = 0

    async def play(self) -> None:
        self._site = self.site(SiteOptions(("n1",), self.rng.choice((1, 2)), OPTIONS))
        self._bucket = bucket = self._site.world.bucket
        self._bank = Bank(self._site, self.loop.streams.stream("bank"), self.findings)
        self._unseen_until_s = 0.0
        self._lasting = bucket.quirks = ObjectStoreQuirks(
            lists_unordered=self.rng.random() < 0.7, wants_bare_etags=self.rng.random() < 0.5
        )
        await until(lambda: self._site.has_replicas(1), "the cluster starts")
        await self._bank.open(self._site)
        busy = asyncio.ensure_future(self._bank.keep_busy(self._site, TRANSFER_PAUSE_SECONDS))
        await until(lambda: self._site.agent.status.restorable_ms, "the first full backup")
        began_ms = self.clock.unix_ms()
        for _ in range(FAULTS):
            await self._watch(self.rng.uniform(0, FAULT_SECONDS_MAX / 2))
            await self._strike(self.rng.choice(FAULT_NAMES))
        await self._watch(TIMES / 2)
        busy.cancel()
        await self._recover()
        await self._check_times(began_ms)

    # ------------------------------------------------------------ faults

    async def _strike(self, fault: str) -> None:
        bucket, seconds = self._bucket, self.rng.uniform(1, FAULT_SECONDS_MAX)
        self.timeline.add(self.loop.time(), "nemesis", "fault", fault)
        if fault in QUIRKS:
            bucket.quirks = replace(QUIRKS[fault], lists_unordered=self._lasting.lists_unordered)
            await self._watch(seconds)
            bucket.quirks = self._lasting
        elif fault == "clock":
            step_ms = self.rng.choice(STEPS_MS)
            await self._turn_clock(step_ms)
            await self._watch(seconds)
            await self._turn_clock(-step_ms)
        else:
            damage = {"lose": bucket.lose, "tamper": bucket.tamper, "archive": bucket.archive}
            folder = self.rng.choice(
                ("/records/", "/records/", "/stores/", "/increments/", "/full/")
            )
            keys = [key for key, content in bucket.objects.items() if folder in key and content]
            for key in self.rng.sample(keys[-8:], min(len(keys), self.rng.choice((1, 3)))):
                damage[fault](key)
            unseen_s = UNSEEN_LOSS_SECONDS if fault == "lose" else UNSEEN_CHANGE_SECONDS
            self._unseen_until_s = max(self._unseen_until_s, self.loop.time() + unseen_s)

    async def _turn_clock(self, by_ms: int) -> None:
        """Make the clock jump, sometimes while the node is down, so that no uploader sees it."""
        world = self._site.world
        if restarts := self.rng.random() < 0.3:
            world.crash("n1", CrashKind.KILLED)
        world.turn_clock("n1", by_ms)
        if restarts:
            world.start("n1")
            await until(lambda: self._site.has_replicas(1), "the restart")

    # ------------------------------------------------------------ checks

    async def _watch(self, seconds: float) -> None:
        end_s = self.loop.time() + seconds
        while self.loop.time() < end_s:
            await asyncio.sleep(self.rng.uniform(0, POLL_SECONDS))
            if self.loop.time() > self._unseen_until_s:
                await self._check_health()

    async def _recover(self) -> None:
        await asyncio.sleep(max(0.0, self._unseen_until_s - self.loop.time()))
        end_s = self.loop.time() + RECOVERY_SECONDS_MAX
        while not await self._check_health():
            if self.loop.time() > end_s:
                raise ConditionTimeout(f"the backup does not recover: {self._site.agent.status}")
            await asyncio.sleep(POLL_SECONDS)

    async def _check_health(self) -> bool:
        """Check invariant B6. Returns whether the diagnosis calls the backup healthy."""
        needed_ms = self.clock.unix_ms() - OPTIONS.upload_interval_ms - UPLOAD_MS_MAX
        try:
            facts = await self._site.ask("n1", lambda node: node.doctor.collect())
        except NodeDied:
            return False
        findings = judge(facts).findings
        if backup_of(facts.nodes) is None or facts.layout is None:
            return False
        if any(one.code in UNHEALTHY or one.severity is Severity.ERROR for one in findings):
            return False
        found = await self._restore(None)
        lost = self._confirmed_before(needed_ms) - found.transfers
        if found.failure or lost:
            what = found.failure or f"it lacks {sorted(lost)}"
            self.findings.append(f"B6 violated: the backup is called healthy, but {what}")
        return True

    async def _check_times(self, began_ms: int) -> None:
        """Check B7: a restore to a time has exactly the earlier transfers, or is refused."""
        last_ms, tolerance_ms = self.clock.unix_ms(), TOLERANCE_SECONDS * 1000
        await asyncio.sleep(2 * OPTIONS.upload_interval_ms / 1000)
        busy_ms = max(one.submitted_ms for one in self._bank.transfers)
        for at_ms in [last_ms, *(self.rng.randint(began_ms, busy_ms) for _ in range(TIMES))]:
            found = await self._restore(at_ms)
            later = {t.id for t in self._bank.transfers if t.submitted_ms > at_ms + tolerance_ms}
            lost = self._confirmed_before(at_ms - tolerance_ms) - found.transfers
            if found.failure is None and (wrong := sorted(lost | (later & found.transfers))):
                self.findings.append(f"B7 violated: the restore to {at_ms} is wrong about {wrong}")

    def _confirmed_before(self, at_ms: float) -> set[str]:
        return {one.id for one in self._bank.transfers if (one.acknowledged_ms or inf) < at_ms}

    async def _restore(self, at_ms: int | None) -> _RestoredTransfers:
        """Restore from a copy of the current bucket, without faults except its listing order."""
        bucket, workspace = SimBucket(self.rng), self.workspace()
        bucket.objects, bucket.archived = dict(self._bucket.objects), set(self._bucket.archived)
        bucket.quirks, objects = self._lasting, bucket.mount(self.operator)
        archive = Archive(lambda url: (objects, url.rpartition("/")[2]), URL)
        self.restores += 1
        try:
            order, now_ms = RestoreSpec(URL, at_ms), self.clock.unix_ms()
            restored = await restore(archive, await find_catalog(archive), order, workspace, now_ms)
        except FAILURES as error:
            self.timeline.add(self.loop.time(), "operator", "refused", str(error))
            return _RestoredTransfers(frozenset(), str(error))
        stores = [
            await PartitionStore.open(workspace.disk, one.partition.id, one.path)
            for one in restored.stores
        ]
        # A clock that is ahead ends the retention of invocations, but their bookings stay.
        booked = {entry.name[1:] for store in stores for entry in tables.all_state(store)}
        known = (
            one.id
            for one in self._bank.transfers
            if one.invocation and any(read_invocation(store, one.invocation) for store in stores)
        )
        return _RestoredTransfers(frozenset(booked.union(known)))
