"""C7: when the faults have ended, the cluster gets its full redundancy back without an operator.

Each partition has as many working replicas as the configuration demands and the living workers
allow, and each living host votes in the metadata store. C1 demands the same of logs.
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
    living = [node for node in seen.nodes if node.is_there]
    needed = min(seen.replicas, sum(node.worker == "active" for node in living))
    for partition in seen.partitions:
        working = sorted(set(partition.working) & set(partition.replicas))
        if len(working) < needed:
            yield (
                f"partition {partition.partition} needs {needed} replicas; of "
                f"{list(partition.replicas)}, only {working} work at {seen.at:.3f}s"
            )
    for node in living:
        if node.name == node.host and node.id not in seen.voters:
            yield f"{node.name} does not vote at {seen.at:.3f}s; voters are {list(seen.voters)}"


CHECKER = Checker("C7", "partitions and metadata have their full redundancy, at rest", find)
