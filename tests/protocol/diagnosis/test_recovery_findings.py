"""Findings about what fills a disk, about transfers, and about a backup that was not read yet."""

from __future__ import annotations

import msgspec
import pytest

from restate_node.protocol.diagnosis.backups import proof_text
from restate_node.protocol.diagnosis.evaluation import judge
from restate_node.types.diagnosis import facts as f
from restate_node.types.messages.processors import REPOSITORY, StoreTransfer
from tests.protocol.diagnosis.test_evaluation import GIB, Change, backup, node, replica, sound


def filled(log_gib: int, partition_gib: int, **rows_gib: int) -> Change:
    rows = tuple(f.StoredRows(kind, "Cart", gib * GIB) for kind, gib in rows_gib.items())
    usage = f.DiskUsage(log_gib * GIB, partition_gib * GIB, rows)
    return node(3, disk=f.DiskFacts(GIB, 100 * GIB, usage=usage))


def paused(change: Change) -> Change:
    return lambda facts: node(3, log_store=f.LogStoreFacts(is_paused=True))(change(facts))


def receiving(transfer: StoreTransfer) -> Change:
    start = f.ReplicaPosition(0, 0)
    return replica(2, 0, is_active=False, progress=start, earlier=start, transfer=transfer)


@pytest.mark.parametrize(
    ("change", "code", "words"),
    [
        (filled(90, 5), "disk-filling", "90.0 GiB of log, 5.0 GiB of partitions, and 4.0 GiB"),
        (filled(90, 5), "disk-filling", "trims its logs by itself"),
        (filled(1, 90, state=60, results=30), "disk-filling", "60.0 GiB of state of Cart"),
        (filled(1, 90, state=60, results=30), "disk-filling", "purge --service Cart"),
        (filled(1, 90, journals=90), "disk-filling", "restatectl storage compact"),
        (filled(1, 90, state=85, results=5), "disk-filling", "To see the largest objects"),
        (filled(40, 50), "disk-filling", "delete other files"),  # No rows are measured yet.
        (filled(0, 0), "disk-filling", "delete other files"),
        (
            receiving(StoreTransfer(REPOSITORY, 5, 2 * GIB, GIB)),
            "replica-rebuilding",
            "1.0 GiB of 2.0 GiB from the repository",
        ),
        (receiving(StoreTransfer(1, 5, 0)), "replica-rebuilding", "waits for its store from N1"),
        (backup(None, is_unread=True), "backup-behind", "not read yet: its age is not known."),
        (backup(None, is_unread=True, problem="denied"), "backup-fails", "its age is not known."),
    ],
)
def test_the_first_finding(change: Change, code: str, words: str) -> None:
    """Goal: it names the cause, and the command that helps. How: one change of a sound cluster."""
    first = judge(change(sound())).findings[0]
    assert first.code == code and words in msgspec.json.encode(first).decode()


@pytest.mark.parametrize(
    ("change", "words"),
    [
        (filled(1, 90, **{f.UNFINISHED: 85, "results": 5}), "--service Cart --status unfinished"),
        (paused(filled(0, 40, journals=40)), "40.0 GiB of partitions, and 59.0 GiB of log and"),
    ],
)
def test_no_purge_is_advised_that_cannot_help(change: Change, words: str) -> None:
    """Goal: a purge needs completed invocations, and a log that takes its records."""
    (finding,) = (one for one in judge(change(sound())).findings if one.code == "disk-filling")
    text = msgspec.json.encode(finding).decode()
    assert words in text and "invocations purge" not in text


def test_an_unread_backup_is_not_called_empty() -> None:
    """Goal: the last line of `doctor` claims nothing that the node does not know."""
    assert "has nothing yet" in proof_text(f.BackupFacts("s3://b", 5000))
    unread = f.BackupFacts("s3://b", 5000, is_unread=True)
    assert proof_text(unread) == "The backup at s3://b was not read yet."


def test_full_disks_are_no_reason_to_lower_the_replication() -> None:
    """Goal: the first finding is the one that frees space. How: two of three disks are full."""
    full = f.DiskFacts(0, GIB, is_full=True)
    codes = [one.code for one in judge(node(2, disk=full)(node(3, disk=full)(sound()))).findings]
    assert codes[0] == "disk-full" and "replication-too-high" not in codes
