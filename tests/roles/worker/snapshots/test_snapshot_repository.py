"""The snapshot repository over a simulated object store: promises under faults, rivals, crashes."""

from __future__ import annotations

import asyncio

import pytest

from restate_node.roles.worker.snapshots.errors import (
    ForeignSnapshot,
    NoSnapshot,
    SnapshotCorrupt,
    SnapshotSourceChanged,
    SnapshotTooOld,
)
from restate_node.roles.worker.snapshots.repository import PublishedSnapshot, RepositoryIdentity
from restate_node.roles.worker.snapshots.transfer import READ_ATTEMPTS_MAX, Fill, NullTarget
from restate_node.runtime.ports import (
    ObjectStoreDenied,
    ObjectStoreUnavailable,
    Pieces,
    PreconditionFailed,
    PutCondition,
)
from restate_node.runtime.simulated.hosts import Incarnation
from restate_node.runtime.simulated.objects import ObjectFaults, ObjectStoreQuirks, SimObjectStore
from restate_node.types.archives.snapshots import SnapshotId, parse_snapshot_path, snapshot_path
from restate_node.types.data_format import UnsupportedFormat
from restate_node.types.ids import PartitionId
from restate_node.types.log.offsets import Lsn
from tests.roles.worker.snapshots.snapshot_world import (
    DAMAGE,
    KEYS,
    LATEST,
    P0,
    Files,
    Nodes,
    damage,
    publish,
    simulated,
    state,
)
from tests.waiting import until


def test_what_is_published_can_be_downloaded() -> None:
    """Goal: layout, status and content. How: publish, look at the keys, download elsewhere."""

    async def scenario() -> None:
        nodes = Nodes()
        assert await nodes.node().status(P0) is None
        published = await publish(nodes.node(), 7)
        path = published.snapshot.path
        assert parse_snapshot_path(path) == (7, published.snapshot.snapshot_id)
        names = ("000000.sst", "000001.sst", "000002.sst", "metadata.json")
        assert sorted(nodes.bucket.objects) == [
            LATEST,
            *(f"pre/fix/0/{path}/{name}" for name in names),
        ]
        assert published.is_new and published.uploaded_bytes == 4 * 700 * 3
        assert await nodes.node(2).status(P0) == published.status
        target = Files({"left.over": b"x"})
        downloaded = await nodes.node(2).download(P0, target, at_least=Lsn(7))
        assert target.contents == state(7).contents
        assert downloaded.metadata.key_range == KEYS and downloaded.passed_over == ()
        snapshot, target = published.snapshot.snapshot_id, NullTarget()
        checked = await nodes.node(2).verify(P0, snapshot, target)
        assert checked is not None and checked.problem is None
        assert target.read_bytes == published.uploaded_bytes

    simulated(1, scenario)


def test_retention() -> None:
    """Goal: as many stay as wanted, files of others go, ARCHIVED is the oldest. How: five."""

    async def scenario() -> None:
        nodes = Nodes()
        for lsn in (10, 20, 30, 40, 50):
            published = await publish(nodes.node(retained=3), lsn)
        await nodes.settled()
        assert [kept.min_applied_lsn for kept in published.status.retained] == [50, 40, 30]
        assert published.status.archived_lsn == 30
        directories = {key.split("/")[3] for key in nodes.bucket.objects if key != LATEST}
        assert directories == {kept.path for kept in published.status.retained}

    simulated(1, scenario)


@pytest.mark.parametrize("lsn", [7, 6])
def test_superfluous_snapshots(lsn: int) -> None:
    """Goal: an older or equal one changes nothing and costs no upload. How: publish after 7."""

    async def scenario() -> None:
        nodes = Nodes()
        first = await publish(nodes.node(), 7)
        before = dict(nodes.bucket.objects)
        again = await publish(nodes.node(2), lsn)
        assert (again.snapshot, again.is_new, again.uploaded_bytes) == (first.snapshot, False, 0)
        assert nodes.bucket.objects == before

    simulated(1, scenario)


@pytest.mark.parametrize("seed", range(20))
def test_racing_publishers(seed: int) -> None:
    """Goal: the newest wins, losers clean up, nothing tears. How: five at once, answers lost."""

    async def scenario() -> None:
        nodes = Nodes(seed)
        nodes.bucket.faults = ObjectFaults(answer_lost_probability=0.05)
        lsns = [20, 50, 40, 10, 30]
        results = await asyncio.gather(
            *(publish(nodes.node(n), lsn) for n, lsn in enumerate(lsns)), return_exceptions=True
        )
        failures = [r for r in results if isinstance(r, BaseException)]
        assert all(isinstance(failure, ObjectStoreUnavailable) for failure in failures)
        finished = [r for r in results if isinstance(r, PublishedSnapshot)]
        newest = max((r.status.newest.min_applied_lsn for r in finished), default=0)
        assert nodes.check_latest() >= newest
        nodes.bucket.faults = ObjectFaults()
        await nodes.settled()
        assert nodes.check_latest() >= newest
        published = await publish(nodes.node(), 60)
        await nodes.node().download(P0, target := Files())
        assert target.contents == state(60).contents
        await nodes.settled()
        assert published.is_new and nodes.check_latest() == 60

    simulated(seed, scenario)


@pytest.mark.parametrize("seed", range(26))
def test_crash_at_any_step(seed: int) -> None:
    """Goal: latest.json is valid whenever the publisher dies. How: kill it at each of 26 steps."""

    async def scenario() -> None:
        nodes = Nodes(seed)
        await publish(nodes.node(), 5)
        victim = Incarnation("victim", 1)
        nodes.bucket.mortal = (victim, seed)
        repository = nodes.node(2, incarnation=victim)
        loop = asyncio.get_running_loop()
        publishing = loop.create_task(publish(repository, 9), context=victim.context)
        await asyncio.sleep(30)
        assert not victim.alive and not publishing.done()
        assert nodes.check_latest() == (5 if seed < 25 else 9)  # the last step is the answer
        published = await publish(nodes.node(3), 12)
        assert published.status.newest.min_applied_lsn == nodes.check_latest() == 12

    simulated(seed, scenario)


@pytest.mark.parametrize("seed", range(20))
def test_unreliable_store(seed: int) -> None:
    """Goal: with retries of the caller all comes through, whole. How: every fault, many times."""

    async def scenario() -> None:
        nodes = Nodes(seed)
        nodes.bucket.faults = ObjectFaults(0.1, 0.1, 0.1, 0.1)
        repository, floor = nodes.node(retained=2), 0
        for lsn in (10, 20, 30):
            while True:
                try:
                    await publish(repository, lsn)
                    break
                except ObjectStoreUnavailable:
                    assert nodes.check_latest() >= floor
                    await asyncio.sleep(1)
            floor = lsn
            assert nodes.check_latest() == lsn
        nodes.bucket.faults = ObjectFaults(cut_probability=0.2, short_probability=0.2)
        target = Files()
        while True:
            try:
                downloaded = await repository.download(P0, target)
                break
            except (ObjectStoreUnavailable, SnapshotCorrupt):
                assert target.contents == {}
        assert target.contents == state(downloaded.min_applied_lsn).contents

    simulated(seed, scenario)


def test_orphans_are_swept_when_newer_snapshots_are_known() -> None:
    """Goal: the sweep deletes the leftovers of a crash. It keeps a snapshot that may still be
    announced, regardless of clocks. How: the files of two unknown snapshots, one before and one
    after the newest."""

    async def scenario() -> None:
        nodes = Nodes()
        nodes.bucket.objects["pre/fix/0/notes.txt"] = b"an operator's"
        left, coming = (
            f"pre/fix/0/{snapshot_path(Lsn(lsn), SnapshotId(lsn))}/000000.sst" for lsn in (2, 4)
        )
        nodes.bucket.objects |= {left: b"left", coming: b"coming"}
        await publish(nodes.node(), 3)
        await nodes.settled()
        assert left not in nodes.bucket.objects
        assert coming in nodes.bucket.objects
        await publish(nodes.node(), 5)
        await nodes.settled()
        assert coming not in nodes.bucket.objects
        assert "pre/fix/0/notes.txt" in nodes.bucket.objects
        assert nodes.check_latest() == 5

    simulated(1, scenario)


@pytest.mark.parametrize("kind", DAMAGE)
def test_a_bad_newest_snapshot_is_passed_over(kind: str) -> None:
    """Goal: the one before serves, and it is said. How: every kind of damage, then both bad."""

    async def scenario() -> None:
        nodes = Nodes()
        repository = nodes.node(retained=2)
        older = (await publish(repository, 10)).snapshot
        newer = (await publish(repository, 20)).snapshot
        await damage(nodes, f"pre/fix/0/{newer.path}", kind)
        target = Files()
        downloaded = await repository.download(P0, target, at_least=Lsn(10))
        assert downloaded.metadata.snapshot == older
        assert [bad.snapshot for bad in downloaded.passed_over] == [newer]
        assert target.contents == state(10).contents
        for snapshot, good in ((newer, False), (older, True)):
            checked = await repository.verify(P0, snapshot.snapshot_id, NullTarget())
            assert checked is not None and (checked.problem is None) is good
        with pytest.raises(SnapshotCorrupt):
            await repository.download(P0, target, at_least=Lsn(11))
        assert target.contents == {}
        await damage(nodes, f"pre/fix/0/{older.path}", kind)
        with pytest.raises(SnapshotCorrupt) as failure:
            await repository.download(P0, target)
        assert len(failure.value.names) == 2
        assert target.contents == {}

    simulated(1, scenario)


def test_a_snapshot_of_a_newer_format_is_left_alone() -> None:
    """Goal: rows that this release would misread are not restored, and the older snapshot before
    them is no way out: the log goes on in the newer format. How: the newest has another format.
    """

    async def scenario() -> None:
        nodes = Nodes()
        await publish(nodes.node(retained=2), 7)
        latest = await publish(nodes.node(retained=2), 9, written=99)
        target = Files()
        with pytest.raises(
            UnsupportedFormat, match="partition 0 has format 99, written by a newer"
        ):
            await nodes.node(2).download(P0, target)
        assert target.contents == {}
        [newest, _] = await nodes.node(2).list_snapshots(P0)
        assert newest.snapshot == latest.snapshot and newest.problem is None

    simulated(1, scenario)


def test_what_is_not_there() -> None:
    """Goal: typed answers. How: nothing published, then too little."""

    async def scenario() -> None:
        nodes = Nodes()
        with pytest.raises(NoSnapshot):
            await nodes.node().download(P0, Files())
        assert await nodes.node().list_snapshots(P0) == ()
        await publish(nodes.node(), 7)
        with pytest.raises(SnapshotTooOld) as failure:
            await nodes.node().download(P0, Files(), at_least=Lsn(8))
        assert failure.value.latest_lsn == 7

    simulated(1, scenario)


STRANGERS = [
    RepositoryIdentity("staging", 4711, "node-1"),
    RepositoryIdentity("production", 4712, "node-1"),
]


@pytest.mark.parametrize("stranger", STRANGERS)
def test_two_clusters_on_one_prefix(stranger: RepositoryIdentity) -> None:
    """Goal: nothing of another cluster is read or overwritten. How: other name, other mark."""

    async def scenario() -> None:
        nodes = Nodes()
        await publish(nodes.node(), 7)
        before = dict(nodes.bucket.objects)
        repository = nodes.node(2, identity=stranger)
        with pytest.raises(ForeignSnapshot, match="choose another prefix"):
            await publish(repository, 9)
        with pytest.raises(ForeignSnapshot):
            await repository.download(P0, Files())
        with pytest.raises(ForeignSnapshot):
            await repository.status(P0)
        assert nodes.bucket.objects == before

    simulated(1, scenario)


@pytest.mark.parametrize("content", [b"", b"{}", b"<html>", b'{"version":"V9"}'])
def test_unreadable_latest_is_left_alone(content: bytes) -> None:
    """Goal: an unreadable latest.json is not overwritten. How: files with invalid content."""

    async def scenario() -> None:
        nodes = Nodes()
        nodes.bucket.objects[LATEST] = content
        with pytest.raises(SnapshotCorrupt, match=r"latest\.json"):
            await publish(nodes.node(), 9)
        with pytest.raises(SnapshotCorrupt):
            await nodes.node().download(P0, Files())
        assert nodes.bucket.objects == {LATEST: content}

    simulated(1, scenario)


@pytest.mark.parametrize("claimed", [2099, 2101])
def test_a_source_that_changes(claimed: int) -> None:
    """Goal: a file read short is never published. How: sizes that are not those of the files."""

    async def scenario() -> None:
        nodes = Nodes()
        source = Files({"a.sst": b"abc" * 700}, claimed={"a.sst": claimed})
        with pytest.raises(SnapshotSourceChanged):
            await publish(nodes.node(), 9, source)
        await nodes.settled()
        assert sorted(nodes.bucket.objects) == []

    simulated(1, scenario)


def test_pruned_under_a_download() -> None:
    """Goal: a reader of a pruned snapshot finds the new one. How: publish before its first byte."""

    class Late(Files):
        pruned: asyncio.Task[None] | None = None

        async def write(self, name: str, fill: Fill) -> None:
            self.pruned = self.pruned or asyncio.create_task(self.prune())
            await self.pruned
            await super().write(name, fill)

        async def prune(self) -> None:
            await publish(nodes.node(), 20)
            await nodes.settled()

    async def scenario() -> None:
        await publish(nodes.node(), 10)
        downloaded = await nodes.node(2).download(P0, target := Late())
        assert target.pruned is not None
        assert downloaded.min_applied_lsn == 20
        assert target.contents == state(20).contents

    nodes = Nodes()
    simulated(1, scenario)


def test_memory_is_bounded_by_pieces() -> None:
    """Goal: no more files than allowed are under way. How: count readers of forty files."""

    class Counting(Files):
        open_now = 0
        open_most = 0

        def read(self, name: str) -> Pieces:
            self.open_now += 1
            self.open_most = max(self.open_most, self.open_now)
            yield from super().read(name)
            self.open_now -= 1

    async def scenario() -> None:
        nodes, source = Nodes(), Counting(state(9, files=40).contents)
        await publish(nodes.node(), 9, source)
        assert source.open_most == 8
        await nodes.node().download(P0, target := Files())
        assert target.contents == source.contents

    simulated(1, scenario)


def refuse_pointers(monkeypatch: pytest.MonkeyPatch, error: Exception) -> None:
    """Fail every put of latest.json, and no other request."""
    put = SimObjectStore.put

    async def refusing(
        self: SimObjectStore, key: str, content: bytes, condition: PutCondition
    ) -> str:
        if key == LATEST:
            raise error
        return await put(self, key, content, condition)

    monkeypatch.setattr(SimObjectStore, "put", refusing)


@pytest.mark.parametrize(
    ("kind", "left"), [(PreconditionFailed, 0), (ObjectStoreDenied, 0), (ObjectStoreUnavailable, 1)]
)
def test_failed_snapshots_do_not_pile_up(
    monkeypatch: pytest.MonkeyPatch, kind: type[Exception], left: int
) -> None:
    """Goal: the service's words, and no files but those that an unanswered put may name. How: three
    failures and a success, on a bucket that does not sort its listings."""

    async def scenario() -> None:
        nodes = Nodes()
        nodes.bucket.quirks = ObjectStoreQuirks(lists_unordered=True)
        repository = nodes.node()
        await publish(repository, 1)
        refuse_pointers(monkeypatch, kind("said the service"))
        for lsn in (2, 3, 4):
            with pytest.raises(kind, match="said the service"):
                await publish(repository, lsn)
        await nodes.settled()
        assert (nodes.check_latest(), len(nodes.bucket.objects)) == (1, 5 + 4 * left)
        monkeypatch.undo()
        await publish(repository, 5)
        await nodes.settled()
        assert (nodes.check_latest(), len(nodes.bucket.objects)) == (5, 5)

    simulated(1, scenario)


def test_failed_deletions_are_reported_and_repeated() -> None:
    """Goal: no files stay in silence. How: credentials expire right after a snapshot."""

    async def scenario() -> None:
        nodes = Nodes()
        repository = nodes.node()
        await publish(repository, 1)
        await nodes.settled()
        await publish(repository, 2)
        nodes.bucket.quirks = ObjectStoreQuirks(has_expired_credentials=True)
        await nodes.settled()
        assert "ExpiredToken" in str(repository.prune_failure(P0))
        nodes.bucket.quirks = ObjectStoreQuirks()
        await repository.prune_again(P0)
        assert (repository.prune_failure(P0), len(nodes.bucket.objects)) == (None, 5)

    simulated(1, scenario)


def test_a_deletion_that_stops_halfway_leaves_no_manifest(monkeypatch: pytest.MonkeyPatch) -> None:
    """Goal: a snapshot that lacks files cannot pass for complete. How: its last file is locked."""
    delete = SimObjectStore.delete

    async def refusing(self: SimObjectStore, key: str) -> None:
        if key.endswith("000002.sst"):
            raise ObjectStoreDenied("it is locked")
        await delete(self, key)

    async def scenario() -> None:
        nodes = Nodes()
        old = (await publish(nodes.node(), 1)).snapshot
        await publish(nodes.node(), 2)
        await nodes.settled()
        left = [key.rpartition("/")[2] for key in nodes.bucket.objects if old.path in key]
        assert left == ["000002.sst"]

    monkeypatch.setattr(SimObjectStore, "delete", refusing)
    simulated(1, scenario)


def test_a_download_that_fails_halfway_leaves_no_files() -> None:
    """Goal: they do not fill the disk while the replica waits. How: an outage after one file."""

    class Interrupted(Files):
        async def write(self, name: str, fill: Fill) -> None:
            if name != "000000.sst":
                await until(lambda: self.contents)
                nodes.bucket.outage = True
            await super().write(name, fill)

    async def scenario() -> None:
        await publish(nodes.node(), 10)
        with pytest.raises(ObjectStoreUnavailable):
            await nodes.node().download(P0, target := Interrupted())
        assert target.contents == {}

    nodes = Nodes()
    simulated(1, scenario)


def test_files_that_were_copied_within_the_bucket_are_refused() -> None:
    """Goal: a replica gets neither an older state nor another partition's. How: copy the files of a
    snapshot over those of a later one, and the list of partition 0 to partition 1.
    """

    async def scenario() -> None:
        nodes = Nodes()
        repository, objects = nodes.node(retained=2), nodes.bucket.objects
        older = (await publish(repository, 10)).snapshot
        newer = (await publish(repository, 20)).snapshot
        for key in [key for key in objects if older.path in key]:
            objects[key.replace(older.path, newer.path)] = objects[key]
        with pytest.raises(SnapshotCorrupt, match=f"is that of {older.path}"):
            await repository.download(P0, Files(), at_least=Lsn(20))
        objects[LATEST.replace("/0/", "/1/")] = objects[LATEST]
        with pytest.raises(SnapshotCorrupt, match="is of partition 0"):
            await repository.status(PartitionId(1))

    simulated(1, scenario)


def test_no_more_bytes_are_written_than_the_manifest_names() -> None:
    """Goal: a wrong object cannot fill the disk. How: a file has grown in the bucket."""
    written = bytearray()

    class Measured(Files):
        async def write(self, name: str, fill: Fill) -> None:
            await fill(written.extend)

    async def scenario() -> None:
        nodes = Nodes()
        published = await publish(nodes.node(), 7, Files({"a.sst": b"abc"}))
        nodes.bucket.objects[f"pre/fix/0/{published.snapshot.path}/a.sst"] += bytes(1000)
        with pytest.raises(SnapshotCorrupt, match="has more than the 3 bytes"):
            await nodes.node().download(P0, Measured())
        assert len(written) <= 3 * READ_ATTEMPTS_MAX

    simulated(1, scenario)
