"""Good and bad histories for the checkers of planned maintenance."""

from __future__ import annotations

from restate_node.sim.history.events import EpochStarted, Event
from restate_node.sim.history.maintenance import RaceEnded, StepStarted, TimerWon


def step(at: float, number: int = 0, invocation: str = "inv_1") -> StepStarted:
    return StepStarted(at, invocation, number, 0)


def move(at: float, epoch: int, partition: int = 0, node: str = "n1#1") -> EpochStarted:
    return EpochStarted(at, node, partition, 10 * epoch, epoch, "N2:1")


GOOD: dict[str, list[list[Event]]] = {
    "K6": [
        [step(1.0), move(1.1, 2), step(1.5, 1), step(1.6, 0, "inv_2")],
        [step(1.0), move(1.1, 2), move(1.2, 3), step(1.3)],
    ],
    "K8": [
        [RaceEnded(1.0, "hedge 1", "won"), move(1.1, 2), TimerWon(1.4, "inv_1", 0, 1.0)],
        [move(7.0, 2), TimerWon(7.1, "inv_1", 0, 1.0)],
    ],
}
BAD: dict[str, list[list[Event]]] = {
    "K6": [
        [step(1.0), step(1.3)],
        [move(0.5, 1), step(1.0), move(1.1, 2), step(1.3), move(1.4, 3)],
        [step(1.0), move(1.1, 2), move(1.2, 2, node="n2#1"), step(1.3)],
        [step(1.0), move(1.1, 2), move(1.2, 3, partition=1), step(1.3)],
    ],
    "K8": [
        [RaceEnded(1.0, "hedge 1", "Failure(code=500)")],
        [move(1.1, 2), TimerWon(7.0, "inv_1", 0, 1.0)],
        [move(6.9, 2, partition=1), TimerWon(7.0, "inv_1", 0, 1.0)],
    ],
}
