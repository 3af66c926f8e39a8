"""H1: if the status is healthy, the cluster is healthy.

A status may be slightly outdated, because heartbeats and failure detection take time. But a problem
that lasted for the whole of the last `STALE_SECONDS` must not be reported as healthy: a partition
without a leader (V1), or a replica that has not applied records acknowledged before (V2). This
detects a replica that is active but frozen.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterator
from itertools import pairwise

from restate_node.sim.checkers.checker import Checker
from restate_node.sim.history.cluster import StatusReported
from restate_node.sim.history.events import (
    EpochStarted,
    History,
    PatchAcknowledged,
    ReplicaProgress,
)

STALE_SECONDS = 6.0
FRESH_SECONDS = 0.5
SEEN_SECONDS = 2.0
"""Every living replica is observed at least this often. A replica without observations is gone or
frozen.
"""


def find(history: History) -> Iterator[str]:
    progress = list(history.of(ReplicaProgress))
    acknowledged = list(history.of(PatchAcknowledged))
    begun = list(history.of(EpochStarted))
    times = [seen.at for seen in progress]
    for said in history.of(StatusReported):
        if said.healthy and said.at > STALE_SECONDS:
            first = bisect_left(times, said.at - STALE_SECONDS)
            # The node that answers may know about a recovery before the observer sees it.
            last = bisect_right(times, said.at + FRESH_SECONDS)
            recent = progress[first:last]
            yield from _unled(said, progress[:last], recent, begun)
            later = progress[last : bisect_right(times, said.at + SEEN_SECONDS)]
            yield from _behind(said, acknowledged, recent, later)


def _unled(
    said: StatusReported,
    all_of_it: list[ReplicaProgress],
    recent: list[ReplicaProgress],
    begun: list[EpochStarted],
) -> Iterator[str]:
    """Find partitions that had no leader while the status was reported as healthy.

    A leader may exist only between two observations. The start of its epoch then counts as
    evidence.
    """
    partitions = {seen.partition for seen in all_of_it}
    led = {seen.partition for seen in recent if seen.is_leader}
    led |= {
        epoch.partition for epoch in begun if -FRESH_SECONDS <= said.at - epoch.at <= STALE_SECONDS
    }
    for partition in sorted(partitions - led):
        yield (
            f"at {said.at:.3f}s the status was healthy, but partition {partition} had had no "
            f"leader for {STALE_SECONDS:.0f}s"
        )


def _behind(
    said: StatusReported,
    acknowledged: list[PatchAcknowledged],
    recent: list[ReplicaProgress],
    later: list[ReplicaProgress],
) -> Iterator[str]:
    """Find replicas that lagged behind while the status was reported as healthy.

    A replica is ignored if it has no `later` observations, or a gap between its observations: the
    partition had moved away from it.
    """
    stayed = {(seen.partition, seen.node) for seen in later}
    owed: dict[int, int] = {}
    for ack in acknowledged:
        if ack.at < said.at - STALE_SECONDS:
            owed[ack.partition] = max(ack.lsn, owed.get(ack.partition, 0))
    best: dict[tuple[int, str], int] = {}
    watched: dict[tuple[int, str], list[float]] = {}
    for seen in recent:
        replica = (seen.partition, seen.node)
        best[replica] = max(seen.applied, best.get(replica, 0))
        watched.setdefault(replica, []).append(seen.at)
    for (partition, node), applied in sorted(best.items()):
        times = (said.at - STALE_SECONDS, *watched[partition, node], said.at)
        all_the_time = all(after - before < SEEN_SECONDS for before, after in pairwise(times))
        is_behind = (partition, node) in stayed and applied < owed.get(partition, 0)
        if is_behind and all_the_time:
            yield (
                f"at {said.at:.3f}s the status was healthy, but partition {partition} on {node} "
                f"had applied LSN {applied}, and {owed[partition]} was acknowledged more than "
                f"{STALE_SECONDS:.0f}s before"
            )


CHECKER = Checker("H1", "the status is never healthy while V1 or V2 is violated", find)
