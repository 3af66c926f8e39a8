"""C5: when the cluster is at rest, exactly the appointed leaders lead.

If the controller orders a leader to follow, it continues until its successor starts. Operators see
it as a leader that is leaving, and after a failure it is not appointed again.
"""

from __future__ import annotations

from collections.abc import Iterator

from restate_node.sim.checkers.checker import Checker
from restate_node.sim.history.cluster import ClusterObserved
from restate_node.sim.history.events import FaultsHealed, History


def find(history: History) -> Iterator[str]:
    healed, seen = history.last(FaultsHealed), history.last(ClusterObserved)
    if healed is None or seen is None or seen.at < healed.at:
        return
    for partition in seen.partitions:
        if partition.leader not in partition.wanted and partition.leader is not None:
            yield (
                f"N{partition.leader} leads partition {partition.partition} at {seen.at:.3f}s, but "
                "the controller ordered it to follow"
            )
        for node in partition.wanted:
            if node != partition.leader:
                yield (
                    f"the controller ordered N{node} to lead partition {partition.partition}, but "
                    f"it does not at {seen.at:.3f}s"
                )


CHECKER = Checker("C5", "exactly the appointed leaders lead, at rest", find)
