"""V2: when all faults are over, every replica catches up. It detects an active leader that applies
nothing, which looks healthy otherwise.

A replica that the controller has withdrawn need not catch up.
"""

from __future__ import annotations

from collections.abc import Iterator

from restate_node.sim.checkers.checker import Checker
from restate_node.sim.history.events import (
    FaultsHealed,
    History,
    ObservationEnded,
    ReplicaProgress,
    ReplicaStopped,
)

CAUGHT_UP_SECONDS_MAX = 20.0


def find(history: History) -> Iterator[str]:
    """Find living replicas that never caught up with their log after the faults ended.

    A replica is ignored if the controller has withdrawn it before, as after a move of the
    partition.
    """
    healed, observed = history.last(FaultsHealed), history.last(ObservationEnded)
    if healed is None or observed is None or observed.at < healed.at + CAUGHT_UP_SECONDS_MAX:
        return
    deadline = healed.at + CAUGHT_UP_SECONDS_MAX
    newest: dict[tuple[int, str], ReplicaProgress] = {}
    reached: set[tuple[int, str]] = set()
    for progress in history.of(ReplicaProgress):
        if not healed.at <= progress.at <= deadline:
            continue
        replica = (progress.partition, progress.node)
        newest[replica] = progress
        if progress.applied + 1 >= progress.tail > 0:
            reached.add(replica)
    for stop in history.of(ReplicaStopped):
        last = newest.get(replica := (stop.partition, stop.node))
        if stop.is_withdrawn and last is not None and last.at <= stop.at <= deadline:
            del newest[replica]
    for replica in sorted(newest.keys() - reached):
        last = newest[replica]
        yield (
            f"partition {last.partition} on {last.node}: applied LSN {last.applied} at "
            f"{last.at:.3f}s, the tail is {last.tail}; healed at {healed.at:.3f}s"
        )


CHECKER = Checker(
    "V2", f"after healing, every replica applies all within {CAUGHT_UP_SECONDS_MAX:.0f} s", find
)
