"""L6: trimmed records are safe elsewhere, as the durability mode requires, and stay safe.

    none                        nothing is ever trimmed
    snapshot-only               every snapshot in the repository includes the trim point
    replica-set-only            the required number of replicas have flushed it to disk
    snapshot-and-replica-set    both
    balanced                    the snapshots, and the disk of one replica

While a disk lacks space, the newest snapshot suffices. If the repository fails at the same time,
the rule of `replica-set-only` also suffices for `balanced`, the default mode with a repository.
Each exception lasts until the leaders can know that its cause has ended.

An operator may have reduced the number of replicas. This checker does not know when a partition
gets another replica later, so it uses the smallest number that was ever configured.

A manual trim by an operator is not bound by the mode. But if a trim relied on snapshots, the
repository must always keep a snapshot that includes the trim point. Otherwise no replica could
start again.
"""

from __future__ import annotations

from collections.abc import Iterator

from restate_node.sim.checkers.checker import Checker
from restate_node.sim.history.cluster import (
    ReplicationRequested,
    SnapshotTrimRequested,
    TrimRequested,
)
from restate_node.sim.history.disks import DiskFilled, RepositoryFailed
from restate_node.sim.history.events import (
    DurabilityRule,
    History,
    SnapshotsRetained,
    StoreFlushed,
    TrimStarted,
)

PARTITION_LOGS_MAX = 100
"""The log of a partition has the partition's number. Logs with higher numbers belong to clients."""
NEED_SNAPSHOTS = ("snapshot-only", "snapshot-and-replica-set", "balanced")
SPACE_NOTICE_SECONDS = 10.0
"""How long a shortage still excuses trims after its end: gossip must report the free space, and a
round of trims that has begun must end.
"""
REPOSITORY_NOTICE_SECONDS = 40.0
"""How long a failed repository still excuses trims: a leader reads it again only after 30 s."""


class DurableState:
    """Tracks, for each partition, how much of its log is safe on disks and in snapshots."""

    def __init__(self) -> None:
        self.mode = ""
        self.replicas = 1
        self.lacks_space_until = 0.0
        self.repository_fails_until = 0.0
        self.archived: dict[int, int] = {}
        self.newest: dict[int, int] = {}
        self.ordered: dict[int, int] = {}
        self.trims_with_snapshots: set[int] = set()
        self.trimmed: dict[int, int] = {}
        self._flushed: dict[int, dict[str, int]] = {}

    def flush(self, event: StoreFlushed) -> None:
        """Record a flush. It counts for the host's disk, whichever of its processes wrote it."""
        hosts = self._flushed.setdefault(event.partition, {})
        host = event.node.split("#")[0]
        hosts[host] = max(event.lsn, hosts.get(host, 0))

    def on_disks(self, partition: int, hosts: int) -> int:
        """The highest LSN of the partition that at least `hosts` hosts have on disk."""
        lsns = sorted(self._flushed.get(partition, {}).values(), reverse=True)
        return lsns[hosts - 1] if len(lsns) >= hosts else 0

    def durable(self, partition: int, *, lacks_space: bool) -> int:
        """The LSN up to which the durability mode allows the partition's log to be trimmed."""
        archived = (self.newest if lacks_space else self.archived).get(partition, 0)
        match self.mode:
            case "snapshot-only":
                return archived
            case "replica-set-only":
                return self.on_disks(partition, self.replicas)
            case "snapshot-and-replica-set":
                return min(archived, self.on_disks(partition, self.replicas))
            case "balanced":
                return min(archived, self.on_disks(partition, 1))
            case _:
                return 0


def find(history: History) -> Iterator[str]:
    facts = DurableState()
    for event in history.events:
        match event:
            case DurabilityRule():
                facts.mode, facts.replicas = event.mode, event.replicas
            case ReplicationRequested():
                facts.replicas = min(facts.replicas, event.copies)
            case DiskFilled():
                end = event.at + event.seconds + SPACE_NOTICE_SECONDS
                facts.lacks_space_until = max(end, facts.lacks_space_until)
            case RepositoryFailed():
                end = event.at + event.seconds + REPOSITORY_NOTICE_SECONDS
                facts.repository_fails_until = max(end, facts.repository_fails_until)
            case StoreFlushed():
                facts.flush(event)
            case TrimRequested():
                facts.ordered[event.log] = max(event.lsn, facts.ordered.get(event.log, 0))
            case SnapshotTrimRequested():
                facts.trims_with_snapshots.add(event.log)
            case SnapshotsRetained():
                yield from _forgotten(facts, event)
                known = facts.archived.get(event.partition, 0)
                facts.archived[event.partition] = max(known, min(event.lsns))
                facts.newest[event.partition] = max(event.lsns)
            case TrimStarted() if event.log < PARTITION_LOGS_MAX:
                yield from _too_far(facts, event)
            case _:
                pass


def _too_far(facts: DurableState, trim: TrimStarted) -> Iterator[str]:
    if trim.lsn <= facts.ordered.get(trim.log, 0):
        return
    lacks_space = trim.at < facts.lacks_space_until
    durable = facts.durable(trim.log, lacks_space=lacks_space)
    if trim.log in facts.trims_with_snapshots:
        durable = max(durable, facts.newest.get(trim.log, 0))
    repository_fails = trim.at < facts.repository_fails_until
    may_skip_snapshots = lacks_space and repository_fails and facts.mode == "balanced"
    if may_skip_snapshots and durable < trim.lsn <= facts.on_disks(trim.log, facts.replicas):
        return
    if trim.lsn > durable:
        yield (
            f"log {trim.log}: {trim.node} trims up to LSN {trim.lsn} at {trim.at:.3f}s; by mode "
            f"{facts.mode} only LSN {durable} is safe (archived "
            f"{facts.archived.get(trim.log, 0)}, on one disk {facts.on_disks(trim.log, 1)}, on "
            f"{facts.replicas} disks {facts.on_disks(trim.log, facts.replicas)})"
        )
    facts.trimmed[trim.log] = max(trim.lsn, facts.trimmed.get(trim.log, 0))


def _forgotten(facts: DurableState, kept: SnapshotsRetained) -> Iterator[str]:
    """Check that the newest snapshot in the repository still covers the log's trim point."""
    trimmed = facts.trimmed.get(kept.partition, 0)
    if facts.mode in NEED_SNAPSHOTS and max(kept.lsns) < trimmed:
        yield (
            f"partition {kept.partition}: at {kept.at:.3f}s the newest snapshot reaches LSN "
            f"{max(kept.lsns)}, but the log is trimmed up to {trimmed}"
        )


CHECKER = Checker("L6", "a log is never trimmed above the durable point of the mode", find)
