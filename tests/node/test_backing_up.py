"""Backup and restore on simulated nodes: single cases that random runs do not aim at."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from copy import deepcopy
from dataclasses import replace
from math import inf

import pytest

from restate_node.protocol.diagnosis.evaluation import judge
from restate_node.protocol.formation import ABSENT_AFTER_S
from restate_node.roles.admin.ui.logout_store import LogoutStore
from restate_node.roles.worker.backup import record_files
from restate_node.roles.worker.backup.archive import ClusterArchive
from restate_node.roles.worker.backup.catalog import find_catalog
from restate_node.roles.worker.backup.control_plane import BackupSvc
from restate_node.runtime.simulated.hosts import CrashKind
from restate_node.runtime.simulated.loop import SimLoop, simulate
from restate_node.runtime.simulated.node_logs import NodeLogs
from restate_node.runtime.simulated.patching import Original, around, patched, replaced
from restate_node.sim.restoring.bank import Bank, idle_stores
from restate_node.sim.restoring.harness import PACE, Harness
from restate_node.sim.restoring.site import BACKUP, URL, Site, SiteOptions, until
from restate_node.sim.scenario import Scenario, SnapshotPolicy
from restate_node.types.archives.backups import BackupError, Progress
from restate_node.types.execution.schema import Schema
from restate_node.types.messages.backups import RestoreSpec, RestoreSummary
from restate_node.types.texts.time_parsing import moment_text, parse_moment_ms
from restate_node.wire.metadata_keys import LOGOUTS_KEY, SCHEMA_KEY
from restate_node.wire.pb.backup_pb2 import BackupRequest
from restate_node.wire.schema import encode_schema

RARELY = replace(BACKUP, full_interval_ms=10**9)
NEWEST = RestoreSpec(URL)


class Case(Harness):
    """A cluster of one node with a bank, and the clusters that follow it."""

    async def begin(self, **options: object) -> None:
        self.old = self.site(SiteOptions(("n1",), **{"backup": RARELY, **options}))
        self.bucket = self.old.world.bucket
        self.bank = Bank(self.old, self.rng, self.findings)
        await until(lambda: self.old.has_replicas(1), "the start")
        await self.bank.open(self.old)
        await until(lambda: self.old.agent.status.restorable_ms, "the first full backup")

    async def transfer(self, site: Site, *, is_uploaded: bool = True) -> int:
        """Make a few transfers. Returns a time after them."""
        for _ in range(3):
            assert await self.bank.submit(site, self.bank.invent())
        await idle_stores(site)
        await asyncio.sleep(0.5)
        now_ms = self.clock.unix_ms()
        if is_uploaded:
            await until(lambda: site.agent.status.restorable_ms > now_ms + 500, "the upload")
        return now_ms

    async def take_full(self, site: Site) -> str:
        scheduler = site.agent.scheduler
        return (await site.ask(site.world.hosts[0], lambda _: scheduler.take_full(Progress()))).name

    def new(self, host: str = "m1", **options: object) -> Site:
        return self.site(SiteOptions((host,), **{"backup": RARELY, **options}), beside=self.old)

    async def restored(
        self, site: Site, order: RestoreSpec, has_all_of_ms: float
    ) -> RestoreSummary:
        """Restore, release, and check the accounts."""
        await asyncio.sleep(0.1)
        summary = await site.restore(order)
        await until(lambda: site.has_replicas(1), "the restored cluster")
        await site.release()
        absent_ms = inf if order.to_ms is None else order.to_ms + 400
        assert not list(self.bank.wrong_bookings(await idle_stores(site), has_all_of_ms, absent_ms))
        return summary

    async def refusal(self, site: Site, order: RestoreSpec = NEWEST) -> str:
        """The error of a restore, which must leave the node as it was."""
        await asyncio.sleep(0.1)
        with pytest.raises(BackupError) as error:
            await site.restore(order)
        volume = site.world.volume(site.world.hosts[0])
        assert not [path for path in (*volume.files, *volume.stores) if "restore" in path]
        assert not site.world.lives and "\n" not in str(error.value)
        return str(error.value)

    def keys(self, part: str) -> list[str]:
        return sorted(key for key in self.bucket.objects if part in key)

    def has_logged(self, text: str) -> bool:
        return any(text in line for line in self.timeline.tail(2000))


async def finding_codes(site: Site) -> list[str]:
    facts = await site.ask(site.world.hosts[0], lambda node: node.doctor.collect())
    return [finding.code for finding in judge(facts).findings]


def simulated(scenario: Callable[[Case], Awaitable[None]]) -> Callable[[], None]:
    def test() -> None:
        logs = NodeLogs()

        async def main(loop: SimLoop) -> None:
            case = Case(loop)
            logs.listener = case.logged
            await scenario(case)
            assert not case.findings

        with logs.captured(), patched(PACE.patches()):
            simulate(1, main)

    test.__doc__ = scenario.__doc__
    return test


@simulated
async def test_a_restore_ends_all_logins(case: Case) -> None:
    """Goal: a login that had ended stays so, although a backup lacks the logouts."""
    await case.begin()
    now_ms = await case.transfer(case.old)
    await case.restored(site := case.new(), NEWEST, now_ms)
    ended_ms = await site.ask("m1", lambda node: LogoutStore(node.client, node.clock).ended_ms("a"))
    assert ended_ms >= now_ms
    assert await site.ask("m1", lambda node: node.client.get(LOGOUTS_KEY))


@simulated
async def test_idle_partitions_cost_no_requests(case: Case) -> None:
    """Goal: one write for each interval. How: count them with eight partitions."""
    await case.begin(partitions=8)
    await asyncio.sleep(3)
    before, written = case.bucket.requests, []
    case.bucket.on_written = lambda key, _: written.append(key)
    await asyncio.sleep(14 * BACKUP.upload_interval_ms / 1000)
    assert 13 <= len(written) <= 14 and case.bucket.requests - before <= 2 * 14  # with one check


@simulated
async def test_a_shorter_interval_applies_at_once(case: Case) -> None:
    """Goal: a reload does not wait for the end of the former interval. How: a day, then back."""
    await case.begin()
    for interval_ms, has_uploads in ((86_400_000, False), (BACKUP.upload_interval_ms, True)):
        case.old.agent.context.live_options.set(replace(RARELY, upload_interval_ms=interval_ms))
        await asyncio.sleep(3)
        before = case.bucket.requests
        await asyncio.sleep(3 * BACKUP.upload_interval_ms / 1000)
        assert (case.bucket.requests > before) is has_uploads


@simulated
async def test_files_of_a_round_travel_side_by_side(case: Case) -> None:
    """Goal: a distant destination does not limit the uploader to one file at a time. How: tiny
    files that take a second each, and then a restore from them.
    """

    async def slowly(write: Original, *arguments: object) -> None:
        await asyncio.sleep(1)
        await write(*arguments)

    await case.begin(partitions=8, backup=replace(RARELY, upload_interval_ms=86_400_000))
    for _ in range(5):
        now_ms = await case.transfer(case.old, is_uploaded=False)
    uploader, began_ms = case.old.agent.uploader, case.clock.unix_ms()
    with patched(
        [replaced(record_files, "FILE_BYTES", 1), around(ClusterArchive, "write_file", slowly)]
    ):
        increment = await case.old.ask("n1", lambda _: uploader.upload_all())
    assert len(increment.files) >= 6
    assert case.clock.unix_ms() - began_ms < len(increment.files) * 1000 / 2
    case.old.lose()
    await case.restored(case.new(), NEWEST, now_ms)


@simulated
async def test_a_dead_bucket_delays_trimming_for_a_while(case: Case) -> None:
    """Goal: then the log is trimmed, and the backup has a gap and a new full backup."""
    await case.begin(backup=replace(RARELY, trim_wait_ms_max=6000), partitions=1)
    before_ms = await case.transfer(case.old)
    case.bucket.outage = True
    during_ms = await case.transfer(case.old, is_uploaded=False)

    async def is_trimmed() -> bool:
        point = await case.old.ask("n1", lambda node: node.parts.log.bifrost.trim_point(0))
        return point > case.old.agent.uploaded(0)

    await asyncio.sleep(3)
    assert "503" in case.old.agent.status.problem and not await is_trimmed()
    assert "backup-fails" in await finding_codes(case.old)
    await asyncio.sleep(6)
    assert await is_trimmed()
    case.old.lose()  # The cache of the sequencer still has the records.
    case.old.start()
    case.bucket.outage = False
    await until(lambda: case.old.has_replicas(1), "the restart")
    await case.transfer(case.old)
    status = case.old.agent.status
    assert before_ms < status.gap.from_ms < during_ms < status.gap.to_ms and status.problem is None
    assert [code for code in await finding_codes(case.old) if "backup" in code] == ["backup-gap"]
    case.old.lose()
    assert await case.problems(case.old) == []
    new = case.new()
    assert "cannot be restored" in await case.refusal(new, RestoreSpec(URL, during_ms))
    assert await finding_codes(new) == ["awaits-restore"]
    await case.restored(new, RestoreSpec(URL, before_ms), before_ms)


@simulated
async def test_a_damaged_full_backup_is_replaced_by_an_earlier_one(case: Case) -> None:
    """Goal: verify names the file, and nothing is lost. Without an earlier one, it is an error."""
    await case.begin()
    await case.transfer(case.old)
    name = await case.take_full(case.old)
    await case.transfer(case.old)
    case.old.lose()
    first, damaged = case.keys("/stores/")[0], case.keys(f"/stores/{name}")[0]
    case.bucket.tamper(damaged)
    assert await case.problems(case.old) == [f"{damaged} has another SHA-256 than in its manifest"]
    content = case.bucket.objects.pop(first)
    assert "no earlier full backup can replace it" in await case.refusal(new := case.new())
    case.bucket.objects[first] = content
    assert damaged in (await case.restored(new, NEWEST, inf)).warnings[0]


@simulated
async def test_either_file_of_the_claim_is_enough(case: Case) -> None:
    """Goal: the cluster repairs them. Without it, verify names the file, new nodes still wait, and
    the restore works.
    """
    await case.begin(partitions=1)
    objects, (copy, claim) = case.bucket.objects, case.keys("/claim")
    for key in (copy, claim):
        await asyncio.sleep(1)  # Right after a full backup, the cluster would repair it unseen.
        objects[key] = objects[key][:-9]
        assert f"{key} is damaged" in (await case.problems(case.old))[0]
        await case.take_full(case.old)
        assert await case.problems(case.old) == []
    await case.transfer(case.old)
    case.old.lose()
    del objects[claim]
    new = case.new()
    await until(lambda: case.has_logged("has a backup of this cluster"), "the advice")
    assert f"{claim} is missing" in (await case.restored(new, NEWEST, inf)).warnings[0]


@simulated
async def test_a_damaged_schema_or_rule_book(case: Case) -> None:
    """Goal: an earlier full backup has the same version. For a newer one, the error has a time."""
    await case.begin(partitions=1)
    await case.transfer(case.old)
    await case.take_full(case.old)
    renewed = case.keys("/metadata/")[-2:]
    good_ms = await case.transfer(case.old)
    await case.old.update(SCHEMA_KEY, lambda _: encode_schema(Schema(2)))
    await until(lambda: case.keys("-schema-2-"), "the upload")
    await asyncio.sleep(1)
    case.old.lose()
    for key in (*renewed, *case.keys("-schema-2-")):
        del case.bucket.objects[key]
    reason = await case.refusal(new := case.new())
    order = RestoreSpec(URL, parse_moment_ms(reason.split("--to-time ")[1].split()[0], 0))
    summary = await case.restored(new, order, good_ms)
    assert summary.outlook.deployments == 1 and "an earlier full backup" in summary.warnings[0]


@simulated
async def test_too_few_nodes_and_another_order(case: Case) -> None:
    """Goal: a restore founds no cluster that cannot start, and another order learns of the first
    one. How: one of two nodes is down at first. New replicas warn of no trim gap.
    """
    await case.begin(partitions=1)
    at_ms = await case.transfer(case.old)
    case.old.lose()
    new = case.site(SiteOptions(("m1", "m2"), backup=RARELY), beside=case.old)
    new.world.crash("m2", CrashKind.POWER_LOST)
    assert "start them first, or set --replication to 1" in await case.refusal(new)
    new.world.start("m2")
    await new.restore(RestoreSpec(URL, at_ms))
    await until(lambda: new.has_replicas(2), "the replicas")
    assert case.has_logged("needs a copy of the store") and not case.has_logged("trim gap")
    with pytest.raises(BackupError, match=f"has restored {URL} as of {moment_text(at_ms)}"):
        await new.restore(RestoreSpec(URL, at_ms + 1))


@pytest.mark.medium
@simulated
async def test_a_restore_beside_a_survivor(case: Case) -> None:
    """Goal: the error comes before the replay, names the survivor, and its advice works. How: two
    of three machines return with empty disks.
    """
    site = case.old = case.site(SiteOptions(("n1", "n2", "n3"), partitions=1, backup=RARELY))
    world = site.world
    await until(lambda: world.all_vote and site.has_replicas(2), "the start")
    await until(lambda: site.agent.status.restorable_ms, "the first full backup")

    def start_anew(*hosts: str) -> None:
        for host in hosts:
            world.crash(host, CrashKind.POWER_LOST)
            world.volume(host).wipe()
        for host in hosts:
            world.start(host)

    async def refused(progress: Progress) -> None:
        await asyncio.sleep(3)
        with pytest.raises(BackupError, match=r"'n3' at http://n3.* stop .* restart the new nodes"):
            await site.ask("n1", lambda node: node.restorer.restore(NEWEST, progress))
        assert progress.step == Progress().step, "nothing was replayed"

    start_anew("n1", "n2")
    await refused(Progress())
    assert "'n3'" in (await site.restore(RestoreSpec(URL, is_dry_run=True))).warnings[0]
    world.crash("n3", CrashKind.KILLED)
    await refused(Progress())
    start_anew("n1", "n2")
    await asyncio.sleep(ABSENT_AFTER_S)
    assert (await site.restore(NEWEST)).partitions == 1


@simulated
async def test_missing_records_are_never_skipped(case: Case) -> None:
    """Goal: the error names a time that works. A manifest without records may be missing."""
    await case.begin()
    good_ms = await case.transfer(case.old)
    await asyncio.sleep(3)
    idle, known = case.keys("/increments/")[1], case.keys("/records/")
    await case.transfer(case.old)
    case.old.lose()
    lost = next(key for key in case.keys("/records/") if key not in known)
    del case.bucket.objects[idle], case.bucket.objects[lost]
    assert sorted(await case.problems(case.old)) == [f"{idle} is missing", f"{lost} is missing"]
    reason = await case.refusal(new := case.new())
    advised_ms = parse_moment_ms(reason.split("--to-time ")[1].split()[0], 0)
    assert lost in reason and advised_ms >= good_ms
    await case.restored(new, RestoreSpec(URL, advised_ms), good_ms)


@simulated
async def test_what_a_restore_refuses(case: Case) -> None:
    """Goal: one line with the cause, and the node stays new. How: one mistake after another."""
    await case.begin()
    await case.transfer(case.old)
    with pytest.raises(BackupError, match="belongs to a cluster, and nothing was changed"):
        await case.old.restore(NEWEST)
    case.old.lose()
    new, objects = case.new(), case.bucket.objects
    assert "there is no backup at" in await case.refusal(new, RestoreSpec("s3://simulated/other"))
    assert "cannot be restored" in await case.refusal(new, RestoreSpec(URL, 1000))
    assert "multiple of 2" in await case.refusal(new, RestoreSpec(URL, partitions=3))
    assert "needs 2 nodes" in await case.refusal(new, RestoreSpec(URL, replication="2"))
    head, full = case.keys("/increments/")[0], case.keys("/full/")[0]
    for key, change, reason in (
        (head, lambda data: data[:-9], "is damaged"),
        (full, lambda data: data.replace(b'"format":3', b'"format":99', 1), "has format 99"),
        (case.keys("-schema-")[-1], lambda data: data[1:], "bytes"),
    ):
        objects[key] = change(content := objects[key])
        assert reason in await case.refusal(new)
        objects[key] = content
    assert (await new.restore(RestoreSpec(URL, is_dry_run=True))).outlook.deployments == 1
    assert "cannot be restored" in await case.refusal(new, RestoreSpec(URL, 2 * 10**12))
    await case.restored(new, NEWEST, inf)
    with pytest.raises(BackupError, match="belongs to a cluster"):
        await new.restore(NEWEST)


@pytest.mark.medium
@simulated
async def test_the_restored_cluster_continues_the_backup(case: Case) -> None:
    """Goal: new nodes provision nothing; the restored cluster has its own history and snapshots;
    the former one writes no more. How: two restores in a row, with the same configuration.
    """
    with_snapshots = Scenario(SnapshotPolicy(every_ms=1000))
    await case.begin(scenario=with_snapshots)
    first_ms = await case.transfer(case.old)
    case.old.lose()
    new = case.new(scenario=with_snapshots)
    await until(lambda: case.has_logged(f"run `restatectl restore --from {URL}`"), "the advice")
    await case.restored(new, NEWEST, inf)
    await until(lambda: new.agent.facts().claim_wait_ms, "the wait")
    assert "backup-fails" not in await finding_codes(new), "it only waits for its claim"
    await until(lambda: new.agent.status.restorable_ms, "the takeover")
    await until(lambda: new.agent.facts().claim_wait_ms is None, "the end of the wait")
    await case.transfer(new)
    assert case.keys("/restored-") and not case.has_logged("belongs to")
    former_files = case.keys(f"{case.old.world.machines['n1'].node.cache.fingerprint:016x}")
    case.old.start()
    await until(lambda: case.old.world.lives and case.old.agent.status.problem, "the refusal")
    assert "has taken it over" in case.old.agent.status.problem
    assert case.keys(former_files[0].split("/")[1]) == former_files
    case.old.lose()
    new.lose()
    assert len((await find_catalog(case.archive(new))).ranges()) == 2
    await case.restored(case.new("k1"), NEWEST, inf)
    await case.restored(case.new("j1"), RestoreSpec(URL, first_ms), first_ms)


@pytest.mark.medium
@simulated
async def test_a_trial_restore_leaves_the_backup_to_its_cluster(case: Case) -> None:
    """Goal: while the first cluster runs, no other writes. How: restore by the flag."""
    await case.begin(partitions=1)
    await case.transfer(case.old)
    claim, trial = case.bucket.objects["backup/claim.json"], case.new(restore_from=URL)
    await until(lambda: trial.has_replicas(1), "the restore")
    trial.lose()
    trial.start()
    await asyncio.sleep(20)
    assert trial.world.lives[0].node.cache.is_held.value and case.has_logged("restore-from ignored")
    assert "on hold" in trial.agent.status.problem
    await trial.release()
    await asyncio.sleep(20)
    assert "may still write there" in trial.agent.status.problem
    assert trial.agent.facts().claim_wait_ms is None, "a cluster that writes is no passing wait"
    assert case.bucket.objects["backup/claim.json"] == claim

    async def verified(_: object) -> str:
        return [r async for r in BackupSvc(trial.agent).verify_backup(BackupRequest())][-1].result

    assert "does not protect this cluster" in await trial.ask("m1", verified)


@simulated
async def test_expiry_keeps_the_retention(case: Case) -> None:
    """Goal: old files go by themselves, and the oldest kept time can be restored."""
    await case.begin(backup=replace(BACKUP, full_interval_ms=2000, retention_ms=4000))
    first_files = case.keys("/stores/") + case.keys("/increments/")
    for _ in range(4):
        await case.transfer(case.old)
    await until(lambda: not set(first_files) & set(case.bucket.objects), "the expiry")
    horizon_ms = case.clock.unix_ms() - 3500
    case.old.lose()
    assert await case.problems(case.old) == []
    await case.restored(case.new(), RestoreSpec(URL, horizon_ms), horizon_ms - 400)


@simulated
async def test_the_second_before_a_mistake(case: Case) -> None:
    """Goal: a restore has the deployments and rules of its time. How: delete all deployments."""
    await case.begin(backup=replace(RARELY, upload_interval_ms=5000))
    before_ms = await case.transfer(case.old, is_uploaded=False)
    await asyncio.sleep(0.5)
    await case.old.update(SCHEMA_KEY, lambda _: encode_schema(Schema(2)))
    await until(lambda: case.old.agent.status.restorable_ms > before_ms + 2000, "the upload")
    case.old.lose()
    new = case.new()
    await asyncio.sleep(0.1)
    assert (await new.restore(RestoreSpec(URL, is_dry_run=True))).outlook.deployments == 0
    assert (await case.restored(new, RestoreSpec(URL, before_ms), inf)).outlook.deployments == 1
    assert (await new.ask("m1", lambda node: node.client.get_version("rule_book"))) == 1


@simulated
async def test_a_cold_copy_begins_a_new_series(case: Case) -> None:
    """Goal: the backup never mixes the records from before and after a step back. How: put back
    a copy of the disk, and let the logs grow past the upload while the bucket is down.
    """
    await case.begin(partitions=1)
    case.old.lose()
    volume = case.old.world.volume("n1")
    copy = deepcopy((volume.files, volume.stores))
    for is_copy in (False, True):
        if is_copy:
            case.old.lose()
            volume.files, volume.stores = copy
            case.bank.transfers[:] = [replace(t, acknowledged_ms=None) for t in case.bank.transfers]
        case.bucket.outage = is_copy
        case.old.start()
        await until(lambda: case.old.has_replicas(1), "the start")
        await case.transfer(case.old, is_uploaded=not is_copy)
    await case.transfer(case.old, is_uploaded=False)
    case.bucket.outage = False
    await case.transfer(case.old)
    assert case.has_logged("has other records") and case.old.agent.status.gap
    case.old.lose()
    await case.restored(case.new(), NEWEST, inf)
