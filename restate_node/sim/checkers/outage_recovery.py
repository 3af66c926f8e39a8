"""V4: no command makes an outage permanent. When the faults have ended and the operator has given
the opposite commands, each partition accepts writes again, also if a host stays away.
"""

from __future__ import annotations

from collections.abc import Iterator

from restate_node.sim.checkers.checker import Checker
from restate_node.sim.history.cluster import ClusterObserved
from restate_node.sim.history.events import FaultsHealed, History, PatchAcknowledged


def find(history: History) -> Iterator[str]:
    healed, seen = history.last(FaultsHealed), history.last(ClusterObserved)
    if healed is None or seen is None or seen.at < healed.at:
        return
    last = {write.partition: write.at for write in history.of(PatchAcknowledged)}
    for partition, at in sorted(last.items()):
        if at < healed.at:
            yield (
                f"partition {partition} accepted its last write at {at:.3f}s; all was healed and "
                f"undone at {healed.at:.3f}s"
            )


CHECKER = Checker("V4", "after all commands are undone, every partition accepts writes", find)
