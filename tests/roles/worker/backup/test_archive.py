"""The files of a backup, on a simulated bucket."""

from __future__ import annotations

from contextlib import suppress
from random import Random

import pytest

from restate_node.roles.worker.backup import archive as archive_module
from restate_node.roles.worker.backup.archive import Archive, described, number_in
from restate_node.runtime.ports import IfAbsent, ObjectStoreUnavailable, PreconditionFailed
from restate_node.runtime.simulated.hosts import Incarnation
from restate_node.runtime.simulated.objects import ObjectFaults, SimBucket, SimObjectStore
from restate_node.types.archives.backups import OwnershipClaim
from tests.worlds import simulated

CONTENT = bytes(range(256)) * 4


def archive_in(bucket: SimBucket) -> Archive:
    return Archive(lambda _: (bucket.mount(Incarnation("node", 1)), "backup"), "s3://b/backup")


@simulated()
async def test_a_cluster_that_loses_the_race_for_the_claim_changes_nothing() -> None:
    """Goal: the copy never names another owner than the claim. How: two claim an empty bucket."""
    archive = archive_in(bucket := SimBucket(Random(1)))
    await archive.write_claim(OwnershipClaim("first", 1), IfAbsent())
    before = dict(bucket.objects)
    with pytest.raises(PreconditionFailed):
        await archive.write_claim(OwnershipClaim("second", 2), IfAbsent())
    assert bucket.objects == before


@simulated()
async def test_a_file_above_the_limit_of_a_put_is_written(monkeypatch: pytest.MonkeyPatch) -> None:
    """Goal: it can be read again. How: a tiny limit."""
    monkeypatch.setattr(archive_module, "SMALL_OBJECT_BYTES_MAX", len(CONTENT) - 1)
    history, file = archive_in(SimBucket(Random(1))).history(1), described("file", CONTENT)
    await history.write_file("records", file, CONTENT)
    assert await history.read_file("records", file) == CONTENT


@simulated()
async def test_a_repeated_download_returns_the_content_once() -> None:
    """Goal: the bytes of a failed try are not in the result. How: cut some of twenty downloads."""
    history = archive_in(bucket := SimBucket(Random(1))).history(1)
    await history.write_file("records", file := described("file", CONTENT), CONTENT)
    bucket.faults, contents = ObjectFaults(cut_probability=0.4), set[bytes]()
    for _ in range(20):
        with suppress(ObjectStoreUnavailable):
            contents.add(await history.read_file("records", file))
    assert contents == {CONTENT}


@simulated()
async def test_a_closed_archive_keeps_no_connections() -> None:
    """Goal: restores and checks leak no client. How: a store that knows whether it is open."""

    class Client(SimObjectStore):
        is_open = True

        async def close(self) -> None:
            self.is_open = False

    client = Client(SimBucket(Random(1)), Incarnation("node", 1))
    await Archive(lambda _: (client, ""), "s3://b").aclose()
    assert not client.is_open


@pytest.mark.parametrize(
    ("name", "number"),
    [("000000000007-ab", 7), ("7", None), ("notes-of-an-operator", None), ("\u0667" * 12, None)],
)
def test_only_our_files_have_a_number(name: str, number: int | None) -> None:
    """Goal: an expiry neither deletes other files nor fails at them. How: a table."""
    assert number_in("records", name) == number
