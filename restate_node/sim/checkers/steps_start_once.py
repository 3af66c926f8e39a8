"""K6 for HTTP services: a planned move of a leader starts no step again.

Only the phase of planned maintenance records starts of steps. It has no crash, and its steps are
short, awaited, and write to no stream. One exception remains: the cluster may move a leader again
before the step's result is stored, as when it balances the leaders after a restart.
"""

from __future__ import annotations

from collections.abc import Iterator

from restate_node.sim.checkers.checker import Checker
from restate_node.sim.history.events import EpochStarted, History
from restate_node.sim.history.maintenance import StepStarted

IN_TRANSIT_SECONDS = 0.05
"""A former leader may begin a step for this long after some replica has seen the next epoch."""


def find(history: History) -> Iterator[str]:
    moves: dict[int, dict[int, float]] = {}
    for epoch in history.of(EpochStarted):
        moves.setdefault(epoch.partition, {}).setdefault(epoch.epoch, epoch.at)
    latest: dict[tuple[str, int], StepStarted] = {}
    for start in history.of(StepStarted):
        before = latest.get((start.invocation, start.step))
        latest[start.invocation, start.step] = start
        if before is None:
            continue
        times = moves.get(start.partition, {}).values()
        if sum(before.at - IN_TRANSIT_SECONDS <= at <= start.at for at in times) < 2:
            yield (
                f"partition {start.partition}: step {start.step} of {start.invocation} began at "
                f"{before.at:.3f}s and at {start.at:.3f}s"
            )


CHECKER = Checker("K6", "a planned move starts no step of an HTTP service again", find)
