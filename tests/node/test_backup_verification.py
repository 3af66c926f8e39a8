"""A simulated cluster finds out by itself that its backup is not sound, and repairs it."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable
from dataclasses import replace
from math import inf

import msgspec
import pytest

from restate_node.fabric.router import Router
from restate_node.protocol.backup import restore_time
from restate_node.roles.worker.backup import workspace
from restate_node.roles.worker.backup.catalog import find_catalog
from restate_node.roles.worker.backup.control_plane import BackupSvc
from restate_node.roles.worker.replica.buffered_rows import FAMILY
from restate_node.runtime.simulated.objects import ObjectStoreQuirks
from restate_node.runtime.simulated.patching import around, patched, replaced
from restate_node.sim.restoring.site import URL, Site, SiteOptions, until
from restate_node.types.archives.backups import Progress, history_name
from restate_node.types.messages.backups import (
    BackupListing,
    CopyStore,
    DrillResult,
    ReclaimResult,
    RestoreSpec,
    VerificationReport,
)
from restate_node.types.messages.grpc_status import GrpcError
from restate_node.wire.pb.backup_pb2 import BackupRequest, Report
from tests.node.test_backing_up import NEWEST, RARELY, Case, finding_codes, simulated

HOUR_MS = 3_600_000


async def ordered(
    site: Site, method: Callable[..., AsyncIterator[Report]], kind: type, host: int = 0
) -> msgspec.Struct:
    """The result of a command of `restatectl backup`."""

    async def result(node) -> str:
        service = BackupSvc(node.parts.worker.backup)
        return [report async for report in method(service, BackupRequest())][-1].result

    return msgspec.json.decode(await site.ask(site.world.hosts[host], result), type=kind)


async def backup_findings(site: Site) -> list[str]:
    return [code for code in await finding_codes(site) if "backup" in code or "restore" in code]


def fulls(case: Case) -> int:
    return len(case.keys("/full/"))


@simulated
async def test_times_after_a_wrong_clock_are_exact(case: Case) -> None:
    """Goal: and those during it are refused. How: an hour ahead for a few seconds, on a bucket
    that lists in any order.
    """
    await case.begin(partitions=1)
    case.bucket.quirks = ObjectStoreQuirks(lists_unordered=True)
    case.old.world.turn_clock("n1", HOUR_MS)
    during_ms = await case.transfer(case.old, is_uploaded=False)
    await asyncio.sleep(3)
    case.old.world.turn_clock("n1", -HOUR_MS)
    await asyncio.sleep(2)
    after_ms = await case.transfer(case.old)
    await case.transfer(case.old)
    assert await backup_findings(case.old) == ["backup-gap"]
    case.old.lose()
    new = case.new()
    assert "are in doubt" in await case.refusal(new, RestoreSpec(URL, during_ms))
    await case.restored(new, RestoreSpec(URL, after_ms), after_ms)


@simulated
async def test_a_lost_file_starts_a_full_backup(case: Case) -> None:
    """Goal: the cluster notices it, and it is a finding until then, also after a restart. How:
    no full backup can be written for a while.
    """
    await case.begin(partitions=1)
    await case.transfer(case.old)
    case.bucket.on_written = lambda key, _: "/stores/" in key and case.bucket.lose(key)
    case.bucket.lose(lost := case.keys("/records/")[-1])
    await until(lambda: case.old.agent.status.damage == f"{lost} is missing", "the check")
    case.old.lose()
    case.old.start()
    await until(lambda: case.old.has_replicas(1) and case.old.agent.status.damage, "the restart")
    assert await backup_findings(case.old) in (["backup-damaged"], ["backup-fails"])
    case.bucket.on_written = None
    await until(lambda: fulls(case) == 2 and not case.old.agent.status.problem, "the full backup")
    await case.transfer(case.old)
    assert await backup_findings(case.old) == []
    case.old.lose()
    await case.restored(case.new(), NEWEST, inf)


@simulated
async def test_an_emptied_destination_is_filled_again(case: Case) -> None:
    """Goal: only earlier times are lost, as `doctor` says. How: all files go, also the claim."""
    await case.begin(partitions=1)
    await case.transfer(case.old)
    case.bucket.objects.clear()
    await until(lambda: fulls(case), "the full backup")
    await case.transfer(case.old)
    assert "backup-unverified" in await backup_findings(case.old)
    case.old.lose()
    await case.restored(case.new(), NEWEST, inf)


@simulated
async def test_a_verification_does_not_outlive_its_files(case: Case) -> None:
    """Goal: the loss is reported until the next one. How: all files go while no node runs."""
    await case.begin(partitions=1)
    await ordered(case.old, BackupSvc.verify_backup, VerificationReport)
    case.old.lose()
    case.bucket.objects.clear()
    case.old.start()
    await until(lambda: fulls(case) and case.old.agent.status.restorable_ms, "the full backup")
    assert "no earlier time" in case.old.agent.status.verified.problem
    await ordered(case.old, BackupSvc.verify_backup, VerificationReport)
    assert await backup_findings(case.old) == []


@simulated
async def test_the_cluster_verifies_its_backup(case: Case) -> None:
    """Goal: changed bytes give a failed verification, a full backup, and one that passes."""
    await case.begin(partitions=1, backup=replace(RARELY, verify_interval_ms=5000))
    agent = case.old.agent
    await until(lambda: agent.status.verified, "the first verification")
    assert agent.status.verified.problem is None
    case.bucket.tamper(changed := case.keys("/stores/")[0])
    await until(lambda: agent.status.verified.problem, "the second one")
    assert changed in agent.status.verified.problem and await backup_findings(case.old)
    await until(lambda: not agent.status.verified.problem, "the third one")
    assert fulls(case) == 2 and await backup_findings(case.old) == []
    found = await ordered(case.old, BackupSvc.verify_backup, VerificationReport)
    assert changed in found.problems[0] and found.damage is None
    listing = await ordered(case.old, BackupSvc.list_backup, BackupListing)
    assert listing.verified.is_restorable and listing.verified.problem == found.problems[0]


@simulated
async def test_the_uploader_acts_on_a_verification_elsewhere(case: Case) -> None:
    """Goal: the finding is there when the command ends. How: verify at the second node."""
    site = case.old = case.site(SiteOptions(("n1", "n2"), 1, RARELY))
    case.bucket = site.world.bucket
    await until(lambda: site.has_replicas(2) and site.agent.status.restorable_ms, "the start")
    case.bucket.archive(case.keys("/stores/")[0])
    found = await ordered(site, BackupSvc.verify_backup, VerificationReport, host=1)
    assert "InvalidObjectState" in found.damage and site.agent.status.damage == found.damage
    await until(lambda: fulls(case) == 2, "the full backup")


@simulated
async def test_a_drill_compares_with_the_cluster(case: Case) -> None:
    """Goal: it passes under load, and leaves nothing behind. A row that no record has written
    fails it. A full disk refuses it, and is no damage.
    """
    await case.begin(partitions=3)
    busy = asyncio.ensure_future(case.bank.keep_busy(case.old, 0.2))
    await asyncio.sleep(2)
    done = await ordered(case.old, BackupSvc.drill_backup, DrillResult)
    assert (done.found.problems, done.compared, done.partitions) == ([], 3, 3)
    assert done.found.replayed_records > 20 and case.old.agent.status.verified.problem is None
    volume = case.old.world.volume("n1")
    assert not [path for path in (*volume.files, *volume.stores) if "verification" in path]
    busy.cancel()
    with (
        patched([replaced(workspace, "room_needed", lambda *_, **__: 2**60)]),
        pytest.raises(GrpcError, match="MiB free: make space"),
    ):
        await ordered(case.old, BackupSvc.drill_backup, DrillResult)
    assert await backup_findings(case.old) == []
    volume.stores["db/1"].families[FAMILY].put(b"zz stray", b"row")
    (problem,) = (await ordered(case.old, BackupSvc.drill_backup, DrillResult)).found.problems
    assert "rows of partition 1 differ" in problem


@simulated
async def test_a_destination_is_taken_back(case: Case) -> None:
    """Goal: a drill on hold takes nothing while production pauses. A released one does, a restore
    names the history, and one command gives production its backup again.
    """
    await case.begin(partitions=1)
    await case.transfer(case.old)
    claim, trial = case.bucket.objects["backup/claim.json"], case.new(restore_from=URL)
    await until(lambda: trial.has_replicas(1), "the restore")
    paused_ms = await case.transfer(case.old)
    case.old.lose()
    await asyncio.sleep(30)
    assert case.bucket.objects["backup/claim.json"] == claim
    await trial.release()
    await until(lambda: trial.agent.status.restorable_ms, "the takeover")
    await until(lambda: fulls(case) == 2, "its full backup")
    trial.lose()
    own, other = map(history_name, (await find_catalog(case.archive(trial))).claim.histories)
    new = case.new("k1")
    await asyncio.sleep(0.1)
    assert (await new.restore(RestoreSpec(URL, is_dry_run=True))).history == other
    chosen = await new.restore(RestoreSpec(URL, is_dry_run=True, history=own))
    assert chosen.restored_ms > paused_ms and f"--history {other}" in chosen.warnings[0]
    assert "choose from" in await case.refusal(new, RestoreSpec(URL, history="typo"))
    case.old.start()
    await until(lambda: case.old.has_replicas(1) and case.old.agent.status.problem, "the refusal")
    assert "restatectl backup reclaim" in case.old.agent.status.problem
    for former in (other, None):
        assert (
            await ordered(case.old, BackupSvc.reclaim_backup, ReclaimResult)
        ).former_history == former
    await case.transfer(case.old)
    case.old.lose()
    assert (await case.restored(new, NEWEST, inf)).history == own


@simulated
async def test_archived_files_are_passed_over(case: Case) -> None:
    """Goal: an old full backup in an archive stops no restore, and neither does the newest."""
    await case.begin(partitions=1)
    oldest = case.keys("/full/") + case.keys("/stores/")
    await case.take_full(case.old)
    await case.transfer(case.old)
    newest = await case.take_full(case.old)
    case.old.lose()
    for key in (*oldest, *case.keys(f"/stores/{newest}")):
        case.bucket.archive(key)
    used, ignored = (await case.restored(case.new(), NEWEST, inf)).warnings
    assert "an earlier full backup was used" in used and "InvalidObjectState" in used
    assert "a full backup was ignored" in ignored


@simulated
async def test_an_unreadable_manifest_expires_in_its_turn(case: Case) -> None:
    """Goal: it blocks no expiry, and its files stay while the horizon may need them."""
    await case.begin(partitions=1, backup=replace(RARELY, retention_ms=8000))
    files = case.keys("/full/") + case.keys("/stores/") + case.keys("/increments/")[:1]
    case.bucket.archive(files[0])
    await until(lambda: fulls(case) == 2, "its replacement")
    await asyncio.sleep(3)
    assert set(files) <= set(case.bucket.objects) and await backup_findings(case.old) == []
    await asyncio.sleep(8)
    await case.take_full(case.old)
    scheduler = case.old.agent.scheduler
    await case.old.ask("n1", lambda _: scheduler.expire(8000, Progress(), is_dry_run=False))
    assert not set(files) & set(case.bucket.objects)


@simulated
async def test_a_leader_without_a_destination_is_named(case: Case) -> None:
    """Goal: the error says which option is missing. How: its worker serves no copies."""
    with patched([around(Router, "serve", unless_copies)]):
        site = case.site(SiteOptions(("n1",), 1, RARELY))
        await until(lambda: site.has_replicas(1) and site.agent.status.problem, "the failure")
    assert "set backup.destination on every node" in site.agent.status.problem


def unless_copies(serve: Callable[..., None], router: Router, kind: type, *more: object) -> None:
    if kind is not CopyStore:
        serve(router, kind, *more)


@simulated
async def test_a_lasting_refusal_shows_the_words_of_the_service(case: Case) -> None:
    """Goal: it is no lost race, and ends nothing. How: a policy, then expired credentials."""
    await case.begin(partitions=1)
    for quirks, words in (
        (ObjectStoreQuirks(refuses_writes_with=412), "412 a policy forbids"),
        (ObjectStoreQuirks(has_expired_credentials=True), "ExpiredToken"),
    ):
        case.bucket.quirks = quirks
        await asyncio.sleep(4)
        assert words in case.old.agent.status.problem and case.has_logged(words)
        assert await backup_findings(case.old) == ["backup-fails"]
        case.bucket.quirks = ObjectStoreQuirks()
        await until(lambda: not case.old.agent.status.problem, "the recovery")


@pytest.mark.slow
@simulated
async def test_full_backups_follow_the_load(case: Case) -> None:
    """Goal: the replay stays short, the bucket does not grow, and all times stay restorable.
    How: each record counts as 10 ms.
    """
    with patched([replaced(restore_time, "work_ms", lambda records=0, size_bytes=0: 10 * records)]):
        await case.begin(partitions=1, backup=replace(RARELY, replay_ms_max=3000))
        first_ms = await case.transfer(case.old)
        busy, names = asyncio.ensure_future(case.bank.keep_busy(case.old, 0.2)), set()
        while len(names) < 6:
            await asyncio.sleep(0.5)
            names.update(case.keys("/full/"))
            assert fulls(case) <= 4 and case.old.agent.status.restore_time.replay_ms < 3000
        busy.cancel()
    case.old.lose()
    await case.restored(case.new(), RestoreSpec(URL, first_ms), first_ms)
