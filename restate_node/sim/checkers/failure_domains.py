"""C8: copies and votes count hosts, because the members of a host fail together."""

from __future__ import annotations

from collections.abc import Iterator

from restate_node.sim.checkers.checker import Checker
from restate_node.sim.history.cluster import ClusterObserved
from restate_node.sim.history.events import History


def find(history: History) -> Iterator[str]:
    for seen in history.of(ClusterObserved):
        host_of = {node.id: node.host for node in seen.nodes}
        settled = [one for one in seen.partitions if not one.is_moving]  # The others have two sets.
        groups = [
            *((f"log {log.log}", log.nodeset) for log in seen.logs),
            *((f"partition {one.partition}", one.replicas) for one in settled),
            ("the metadata store", seen.voters),
        ]
        for what, nodes in groups:
            hosts = [host_of[node] for node in nodes if node in host_of]
            if len(set(hosts)) < len(hosts):
                yield f"{what} has {list(nodes)} on the hosts {hosts} at {seen.at:.3f}s"


CHECKER = Checker("C8", "no nodeset, replica set or vote counts a host twice", find)
