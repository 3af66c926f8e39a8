"""Deliberate bugs that show when logs fill the disks."""

from __future__ import annotations

from typing import Final

from restate_node.protocol.log.durability import SlowReader, TrimQueue
from restate_node.roles.worker.backup.agent import BackupAgent
from restate_node.roles.worker.leader import log_trimmer
from restate_node.roles.worker.snapshots import snapshotter
from restate_node.runtime.simulated.patching import Original
from restate_node.sim.mutant import mutant
from restate_node.types.log.offsets import Lsn


@mutant(snapshotter, "allows_trim")
def snapshots_ignore_space(*_: object, **__: object) -> bool:
    """Only its settings make a snapshot due, so the logs fill the disks for good."""
    return False


@mutant(TrimQueue, "due")
def full_disk_keeps_delay(
    inner: Original, queue: TrimQueue, now_ms: int, _: int, at_most: Lsn, readers: list[SlowReader]
) -> Lsn | None:
    """A trim waits ten minutes, also while the disks are full."""
    return inner(queue, now_ms, 600_000, at_most, readers)


@mutant(BackupAgent, "trim_wait_ms")
def trim_overtakes_backup(inner: Original, agent: BackupAgent) -> int:
    """On a full disk, a trim does not wait for a backup that works."""
    return 0 if agent.context.full_disks() else inner(agent)


@mutant(log_trimmer, "ArchiveState")
def trim_overtakes_snapshots(inner: Original, oldest: Lsn, newest: Lsn, _: bool) -> object:
    """On a full disk, a trim does not wait for a repository that works."""
    return inner(oldest, newest, True)


MUTANTS: Final = {
    bug.name: bug
    for bug in (
        snapshots_ignore_space,
        full_disk_keeps_delay,
        trim_overtakes_backup,
        trim_overtakes_snapshots,
    )
}
