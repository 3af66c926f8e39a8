"""Leaders upload the records of large rounds, and the uploader takes over where they cannot."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable
from dataclasses import replace
from itertools import pairwise
from math import inf

import pytest

from restate_node.roles.worker.backup import distributed_upload, record_files
from restate_node.roles.worker.backup.agent import BackupAgent
from restate_node.roles.worker.backup.archive import ClusterArchive
from restate_node.roles.worker.backup.record_files import RecordFiles
from restate_node.roles.worker.backup.uploader import Uploader
from restate_node.runtime.ports import ObjectStoreDenied
from restate_node.runtime.simulated.hosts import CrashKind, current_incarnation
from restate_node.runtime.simulated.objects import SimBucket
from restate_node.runtime.simulated.patching import Original, Patch, around, patched, replaced
from restate_node.sim.restoring.bank import Bank
from restate_node.sim.restoring.site import SiteOptions, until
from restate_node.types.archives.backups import Increment, LogPosition, Progress
from restate_node.types.messages.backups import UploadRecords
from restate_node.wire.backups import decode_manifest, decode_runs
from tests.node.test_backing_up import NEWEST, RARELY, Case, simulated

HOSTS = ("n1", "n2", "n3")
ON_DEMAND = replace(RARELY, upload_interval_ms=86_400_000)
TINY = (
    replaced(distributed_upload, "ALONE_BYTES_MAX", 100),
    replaced(record_files, "READ_BYTES_MAX", 100),
    replaced(record_files, "FILE_BYTES", 1000),
)
"""A few transfers are a large round."""
TAKES_OVER = "uploader takes over the logs of a leader"


class Cluster:
    """Three nodes that lead two partitions each, and upload only when the test asks."""

    def __init__(self, case: Case) -> None:
        self.case = case
        self.site = case.old = case.site(SiteOptions(HOSTS, 6, ON_DEMAND))
        self.world = self.site.world
        self.bucket = case.bucket = self.world.bucket
        self.took_s = 0.0
        """The last round."""
        self.writers: dict[str, str] = {}
        """The host that has written each file last."""
        case.bank = Bank(self.site, case.rng, case.findings)

    async def begin(self) -> None:
        await until(lambda: self.site.has_replicas(2), "the start")
        await self.case.bank.open(self.site)
        await until(lambda: self.agent("n1").status.restorable_ms, "the first full backup")
        leaders = self.agent("n1").context.leaders
        await until(lambda: len({one.node for one in leaders.value.values()}) == 3, "the leaders")
        self.bucket.on_written = lambda key, _: self.writers.update({_name(key): _host()})

    def agent(self, host: str) -> BackupAgent:
        return self.world.machines[host].node.parts.worker.backup

    async def work(self) -> None:
        bank = self.case.bank
        assert all(await asyncio.gather(*(bank.submit(self.site, bank.invent()) for _ in range(9))))
        await self.case.transfer(self.site, is_uploaded=False)

    async def round(self, *changes: Patch) -> set[str]:
        """Make transfers, and upload them at the first try. Returns the writers of the files."""
        await self.work()
        uploader, began_s = self.agent("n1").uploader, self.case.loop.time()
        with patched([*TINY, *changes]):
            increment = await self.site.ask("n1", lambda _: uploader.upload())
        self.took_s = self.case.loop.time() - began_s
        assert increment is not None and increment.is_whole
        assert self.agent("n1").status.problem is None
        return {self.writers[file.name] for file in increment.files}

    def increments(self) -> list[Increment]:
        keys = reversed(self.case.keys("/increments/"))
        return [decode_manifest(self.bucket.objects[key], Increment, key) for key in keys]

    def unnamed_files(self) -> set[str]:
        named = {file.name for increment in self.increments() for file in increment.files}
        return set(map(_name, self.case.keys("/records/"))) - named

    async def check(self) -> None:
        """Each increment has exactly its records, the backup verifies, and a restore is whole."""
        self.site.lose()
        contents = {_name(key): self.bucket.objects[key] for key in self.case.keys("/records/")}
        increments = self.increments()
        for former, one in pairwise(increments):
            runs = [run for file in one.files for run in decode_runs(contents[file.name], "")]
            found = [(run.partition, lsn) for run in runs for lsn in range(run.first, run.last + 1)]
            assert sorted(found) == [
                (log, lsn + 1)
                for log, position in sorted(one.positions.items())
                for lsn in range(former.positions[log].lsn, position.lsn)
            ]
            assert one.record_bytes - former.record_bytes == sum(len(r.batch.body) for r in runs)
        assert await self.case.problems(self.site) == []
        await self.case.restored(self.case.new(), NEWEST, inf)


def _name(key: str) -> str:
    return key.rpartition("/")[2]


def _host() -> str:
    return current_incarnation.get().host


def at(host: str, owner: type, method: str, before: Callable[[], Awaitable[None]]) -> Patch:
    """On that host, `before` runs ahead of each call of the method."""

    async def call(original: Original, *arguments: object, **named: object) -> object:
        if _host() == host:
            await before()
        return await original(*arguments, **named)

    return around(owner, method, call)


def on_three_nodes(scenario: Callable[[Cluster], Awaitable[None]]) -> Callable[[], None]:
    async def run(case: Case) -> None:
        cluster = Cluster(case)
        await cluster.begin()
        await scenario(cluster)
        await cluster.check()

    run.__doc__ = scenario.__doc__
    return simulated(run)


@pytest.mark.medium
@on_three_nodes
async def test_only_large_rounds_are_shared(cluster: Cluster) -> None:
    """Goal: all leaders write then, and leave nothing else. A backlog takes several increments."""
    assert await cluster.round(replaced(distributed_upload, "ALONE_BYTES_MAX", 10**6)) == {"n1"}
    assert await cluster.round() == set(HOSTS)
    count = len(cluster.increments())
    await cluster.round(replaced(record_files, "NODE_BYTES_MAX", 1000))
    assert not cluster.increments()[count].is_whole
    assert not cluster.unnamed_files() and not cluster.case.has_logged(TAKES_OVER)


@pytest.mark.slow
@on_three_nodes
async def test_a_leader_of_an_earlier_release_or_without_access(cluster: Cluster) -> None:
    """Goal: the same round has their records. They are asked again only after a pause."""

    async def deny() -> None:
        raise ObjectStoreDenied("no credentials")

    cluster.agent("n3").context.fabric.router.forget(UploadRecords)
    assert await cluster.round(at("n2", ClusterArchive, "write_file", deny)) == {"n1"}
    assert cluster.case.has_logged("no credentials") and cluster.case.has_logged("unknown method")
    assert await cluster.round() == {"n1"}
    await asyncio.sleep(10)
    assert await cluster.round() == {"n1", "n2"}


@pytest.mark.medium
@on_three_nodes
async def test_leaders_with_other_destinations(cluster: Cluster) -> None:
    """Goal: no file is named that went elsewhere. How: an empty bucket, which must stay empty,
    and a copy of the right one, with its claim.
    """
    empty, copy = SimBucket(cluster.case.rng), SimBucket(cluster.case.rng)
    copy.objects = dict(cluster.bucket.objects)
    for host, bucket in (("n2", empty), ("n3", copy)):
        objects = bucket.mount(cluster.world.machines[host].incarnation)
        cluster.agent(host).context.archive._objects = objects
    assert await cluster.round() == {"n1"}
    assert cluster.case.has_logged("its files have not arrived")
    assert cluster.case.has_logged("is not the destination") and not empty.objects


@pytest.mark.slow
@on_three_nodes
async def test_slow_leaders(cluster: Cluster) -> None:
    """Goal: the part of one counts, one that hangs is given up, and the next round waits for
    neither.
    """
    changes = (
        at("n2", RecordFiles, "flush", lambda: asyncio.sleep(distributed_upload.READING_S_MAX)),
        at("n3", ClusterArchive, "write_file", lambda: asyncio.sleep(3600)),
        replaced(record_files, "FILE_BYTES", 1),
        replaced(distributed_upload, "ALONE_BYTES_MAX", 1500),
    )
    assert await cluster.round(*changes) == {"n1", "n2"}
    assert cluster.took_s < distributed_upload.SHARE_S_MAX + 3
    assert await cluster.round(*changes) == {"n1"} and cluster.took_s < 3


@pytest.mark.medium
@on_three_nodes
async def test_a_leader_dies_during_its_upload(cluster: Cluster) -> None:
    """Goal: the round waits only until the node counts as dead."""

    async def die() -> None:
        cluster.world.later(0, lambda: cluster.world.crash("n2", CrashKind.POWER_LOST))
        await asyncio.sleep(1)

    assert await cluster.round(at("n2", ClusterArchive, "write_file", die)) == {"n1", "n3"}
    assert cluster.took_s < distributed_upload.SHARE_S_MAX and cluster.case.has_logged(TAKES_OVER)


@pytest.mark.slow
@on_three_nodes
async def test_late_files_do_no_harm_and_expire(cluster: Cluster) -> None:
    """Goal: they change no named file. How: the puts of a leader arrive after the round."""
    late: dict[str, bytes] = {}

    async def delay(
        write: Original, history: ClusterArchive, folder: str, file, content: bytes
    ) -> None:
        if _host() == "n2":
            late[history._key(folder, file.name)] = content
            await asyncio.sleep(3600)
        await write(history, folder, file, content)

    assert await cluster.round(around(ClusterArchive, "write_file", delay)) == {"n1", "n3"}
    assert all(cluster.bucket.objects.get(key, content) == content for key, content in late.items())
    cluster.bucket.objects |= late
    assert cluster.unnamed_files() and await cluster.case.problems(cluster.site) == []
    scheduler = cluster.agent("n1").scheduler
    await cluster.site.ask("n1", lambda _: scheduler.take_full(Progress()))
    await cluster.site.ask("n1", lambda _: scheduler.expire(0, Progress(), is_dry_run=False))
    assert not cluster.unnamed_files()


@pytest.mark.slow
@on_three_nodes
async def test_two_uploaders_share_the_same_round(cluster: Cluster) -> None:
    """Goal: one increment wins, with files that all exist. How: a second uploader on n2."""
    other = cluster.agent("n2")
    second = Uploader(other.context, other._schemas, other._rule_books)
    uploaders = {"n1": cluster.agent("n1").uploader, "n2": second}
    await cluster.work()
    with patched(TINY):
        rounds = (cluster.site.ask(h, lambda _, u=u: u.upload()) for h, u in uploaders.items())
        assert Counter(map(bool, await asyncio.gather(*rounds))) == {True: 1, False: 1}
    assert "n3" in {cluster.writers[file.name] for file in cluster.increments()[-1].files}


@pytest.mark.slow
@on_three_nodes
async def test_a_leader_that_sees_other_records_ends_no_series(cluster: Cluster) -> None:
    """Goal: its records are not taken, and the uploader judges the log itself."""

    async def differ(read: Original, records: RecordFiles, *more: object, **named: object) -> None:
        if _host() == "n2":
            records.positions = {log: LogPosition(p.lsn, 0) for log, p in records.positions.items()}
        await read(records, *more, **named)

    assert await cluster.round(around(RecordFiles, "read", differ)) == {"n1", "n3"}
    assert cluster.case.has_logged("has other records") and not cluster.agent("n1").status.gap
