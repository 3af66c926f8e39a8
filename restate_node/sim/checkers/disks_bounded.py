"""D1: disks hold only what the cluster needs, soon after its clients have stopped.

No copy of a partition store stays after its transfer, snapshot, comparison or repair. In a cluster
that trims behind its replicas, each log server has only the last few batches of a partition's log.
Other modes keep records for the snapshots that they retain.
"""

from __future__ import annotations

from collections.abc import Iterator

from restate_node.sim.checkers.checker import Checker
from restate_node.sim.history.cluster import DisksObserved
from restate_node.sim.history.events import DurabilityRule, History

SECONDS_MAX = 30.0
BATCHES_MAX = 4
PARTITION_LOGS_MAX = 100
TEMPORARY = ("db-", "pp-")


def find(history: History) -> Iterator[str]:
    seen, rule = history.last(DisksObserved), history.last(DurabilityRule)
    if seen is None or rule is None:
        return
    first = next(history.of(DisksObserved))
    old = {(disk.host, directory) for disk in first.disks for directory in disk.directories}
    for disk in seen.disks:
        for directory in disk.directories:
            if directory.startswith(TEMPORARY) and (disk.host, directory) in old:
                yield f"{disk.host} still has files in {directory} at {seen.at:.3f}s"
        if rule.mode == "replica-set-only":
            for log, count in disk.batches:
                if log < PARTITION_LOGS_MAX and count > BATCHES_MAX:
                    yield f"{disk.host} still has {count} batches of log {log} at {seen.at:.3f}s"


CHECKER = Checker("D1", "disks hold neither trimmable records nor leftover stores, at rest", find)
