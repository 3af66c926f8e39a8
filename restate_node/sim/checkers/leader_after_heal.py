"""V1: when all faults are over, every partition soon has a leader again."""

from __future__ import annotations

from collections.abc import Iterator

from restate_node.sim.checkers.checker import Checker
from restate_node.sim.history.events import FaultsHealed, History, ObservationEnded, ReplicaProgress

LEADER_SECONDS_MAX = 10.0


def find(history: History) -> Iterator[str]:
    """Find partitions for which no replica has reported before the deadline that it leads."""
    healed, observed = history.last(FaultsHealed), history.last(ObservationEnded)
    if healed is None or observed is None or observed.at < healed.at + LEADER_SECONDS_MAX:
        return
    deadline = healed.at + LEADER_SECONDS_MAX
    partitions = {progress.partition for progress in history.of(ReplicaProgress)}
    led = {
        progress.partition
        for progress in history.of(ReplicaProgress)
        if progress.is_leader and healed.at <= progress.at <= deadline
    }
    for partition in sorted(partitions - led):
        yield (
            f"partition {partition}: no leader between the healing at {healed.at:.3f}s "
            f"and {deadline:.3f}s"
        )


CHECKER = Checker(
    "V1", f"after healing, every partition has a leader within {LEADER_SECONDS_MAX:.0f} s", find
)
