"""C1: when the cluster is at rest, open segments have the configured replication, and only writable
log servers.

This covers only the logs of partitions, because no component improves other logs. It is skipped if
there are fewer log servers than the configuration needs.
"""

from __future__ import annotations

from collections.abc import Iterator

from restate_node.sim.checkers.checker import Checker
from restate_node.sim.history.cluster import ClusterObserved, LogObserved
from restate_node.sim.history.events import FaultsHealed, History

PARTITION_LOGS_MAX = 100
WRITABLE = "read-write"


def find(history: History) -> Iterator[str]:
    healed, seen = history.last(FaultsHealed), history.last(ClusterObserved)
    if healed is None or seen is None or seen.at < healed.at:
        return
    writable = {node.id for node in seen.nodes if node.storage == WRITABLE}
    if len(writable) < seen.copies:
        return
    for log in seen.logs:
        if log.log < PARTITION_LOGS_MAX:
            yield from _judge(log, seen, writable)


def _judge(log: LogObserved, seen: ClusterObserved, writable: set[int]) -> Iterator[str]:
    where = f"log {log.log}, segment {log.segment}, at {seen.at:.3f}s"
    if log.copies != seen.copies:
        yield f"{where}: stores {log.copies} copies; the configuration demands {seen.copies}"
    if len(log.nodeset) < log.copies:
        yield f"{where}: {log.copies} copies need more nodes than {list(log.nodeset)}"
    if others := sorted(set(log.nodeset) - writable):
        states = {node.id: node.storage for node in seen.nodes}
        shown = ", ".join(f"N{node} is {states.get(node, 'not in the cluster')}" for node in others)
        yield f"{where}: {shown}"


CHECKER = Checker(
    "C1", "nodesets satisfy the replication and have only read-write log servers, at rest", find
)
