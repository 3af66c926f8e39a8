"""C2: without external events, a cluster moves nothing.

Changes that started earlier may take up to half a minute to finish. Trims are allowed: they remove
segments at the heads of chains. Any other change without a cause could repeat indefinitely.
"""

from __future__ import annotations

from collections.abc import Iterator
from math import inf

from restate_node.sim.checkers.checker import Checker
from restate_node.sim.history.cluster import (
    ClusterObserved,
    PartitionObserved,
    QuiescenceEnded,
    QuiescenceStarted,
)
from restate_node.sim.history.disks import DiskFailureStarted
from restate_node.sim.history.events import ChainObserved, EpochStarted, History

SETTLED_SECONDS = 30.0


def find(history: History) -> Iterator[str]:
    began, ended = history.last(QuiescenceStarted), history.last(QuiescenceEnded)
    if began is None or ended is None or ended.at <= began.at + SETTLED_SECONDS:
        return
    settled = began.at + SETTLED_SECONDS
    failure = history.last(DiskFailureStarted)
    until = inf if failure is None else failure.at
    yield from _new_segments(history, settled, until)
    yield from _new_epochs(history, settled, until)
    yield from _moved_replicas(history, settled)


def _new_segments(history: History, settled: float, until: float) -> Iterator[str]:
    newest: dict[int, int] = {}
    for seen in history.of(ChainObserved):
        tail = max(segment.index for segment in seen.segments)
        if settled < seen.at < until and tail > newest.get(seen.log, tail):
            yield (
                f"log {seen.log}: segment {tail} was opened at {seen.at:.3f}s, although nothing "
                f"has happened since {settled - SETTLED_SECONDS:.3f}s"
            )
        newest[seen.log] = max(tail, newest.get(seen.log, tail))


def _new_epochs(history: History, settled: float, until: float) -> Iterator[str]:
    highest: dict[int, int] = {}
    for epoch in history.of(EpochStarted):
        known = highest.get(epoch.partition)
        is_quiet = settled < epoch.at < until
        if is_quiet and known is not None and epoch.epoch > known:
            yield (
                f"partition {epoch.partition}: epoch {epoch.epoch} of {epoch.leader} began at "
                f"{epoch.at:.3f}s, although nothing has "
                f"happened since {settled - SETTLED_SECONDS:.3f}s"
            )
        highest[epoch.partition] = max(epoch.epoch, known or 0)


def _moved_replicas(history: History, settled: float) -> Iterator[str]:
    before: dict[int, PartitionObserved] = {}
    for seen in history.of(ClusterObserved):
        if seen.at < settled:
            continue
        for partition in seen.partitions:
            former = before.get(partition.partition)
            if former is not None and former.replicas != partition.replicas:
                yield (
                    f"partition {partition.partition}: moved from nodes {list(former.replicas)} to "
                    f"{list(partition.replicas)} by {seen.at:.3f}s, although nothing has happened "
                    f"since {settled - SETTLED_SECONDS:.3f}s"
                )
            before[partition.partition] = partition


CHECKER = Checker(
    "C2", f"nothing is reconfigured when nothing changed for {SETTLED_SECONDS:.0f} s", find
)
