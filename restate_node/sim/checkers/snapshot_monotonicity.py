"""S1: the newest snapshot in the repository is never replaced by an older one.

A leader may be frozen and replaced while it publishes a snapshot. If it then replaced a newer
snapshot, all nodes would consider less archived than the trim of the log relied on.
"""

from __future__ import annotations

from collections.abc import Iterator

from restate_node.sim.checkers.checker import Checker
from restate_node.sim.history.events import History, SnapshotsRetained


def find(history: History) -> Iterator[str]:
    newest: dict[int, SnapshotsRetained] = {}
    for kept in history.of(SnapshotsRetained):
        former = newest.get(kept.partition)
        if former is not None and max(kept.lsns) < max(former.lsns):
            yield (
                f"partition {kept.partition}: the newest snapshot reached LSN {max(former.lsns)} "
                f"at {former.at:.3f}s, and only {max(kept.lsns)} at {kept.at:.3f}s"
            )
        newest[kept.partition] = kept


CHECKER = Checker("S1", "the newest snapshot of a partition never becomes older", find)
