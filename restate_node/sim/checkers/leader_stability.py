"""C6: while all nodes live and are connected, no leader moves, however slow they are and whatever
their clocks say. Each move costs the running handlers a repetition, and so makes an overload worse.
"""

from __future__ import annotations

from collections.abc import Iterator

from restate_node.sim.checkers.checker import Checker
from restate_node.sim.history.cluster import TimingFaultsEnded, TimingFaultsStarted
from restate_node.sim.history.events import EpochStarted, History


def find(history: History) -> Iterator[str]:
    began, ended = history.last(TimingFaultsStarted), history.last(TimingFaultsEnded)
    if began is None or ended is None:
        return
    highest: dict[int, int] = {}
    for epoch in history.of(EpochStarted):
        known = highest.get(epoch.partition)
        if known is not None and epoch.epoch > known and began.at <= epoch.at <= ended.at:
            yield (
                f"partition {epoch.partition}: epoch {epoch.epoch} of {epoch.leader} began at "
                f"{epoch.at:.3f}s, although all nodes have been there since {began.at:.3f}s"
            )
        highest[epoch.partition] = max(epoch.epoch, known or 0)


CHECKER = Checker("C6", "no leader moves while all nodes are alive and connected", find)
