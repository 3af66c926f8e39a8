"""K8: a planned move changes the outcome of no race, and does not make a handler miss its timer.

Only the phase of planned maintenance has races. Each has a sure winner. A timer is due within half
a second, and the step beside it hangs for much longer than `LATE_SECONDS`.
"""

from __future__ import annotations

from collections.abc import Iterator

from restate_node.sim.checkers.checker import Checker
from restate_node.sim.history.events import EpochStarted, History
from restate_node.sim.history.maintenance import RaceEnded, TimerWon

LATE_SECONDS = 4.0


def find(history: History) -> Iterator[str]:
    for race in history.of(RaceEnded):
        if race.outcome != "won":
            yield f"the race {race.key!r} has ended at {race.at:.3f}s with {race.outcome}"
    moves: dict[int, dict[int, float]] = {}
    for epoch in history.of(EpochStarted):
        moves.setdefault(epoch.partition, {}).setdefault(epoch.epoch, epoch.at)
    for won in history.of(TimerWon):
        # A leader without a successor rightly waits for the step, so count from the last move.
        earlier = (at for at in moves.get(won.partition, {}).values() if at <= won.at)
        if won.at - max(won.began, *earlier, 0.0) > LATE_SECONDS:
            yield f"{won.invocation} began at {won.began:.3f}s, and got its timer at {won.at:.3f}s"


CHECKER = Checker("K8", "a planned move changes the outcome of no race", find)
