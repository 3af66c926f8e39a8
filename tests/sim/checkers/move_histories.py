"""Good and bad histories for the checker of moves."""

from __future__ import annotations

from restate_node.sim.history.events import Event
from restate_node.sim.history.invocations import StageReached
from restate_node.sim.history.migrations import (
    InvocationMigrated,
    JournalMismatched,
    StepRanInCheck,
)

MOVED = InvocationMigrated(2.0, "n1#1", 0, 7, "inv", "dp")


def stage(lsn: int, name: str) -> StageReached:
    return StageReached(2.0, "n1#1", 0, lsn, "inv", name, lsn)


GOOD: dict[str, list[list[Event]]] = {
    "R1": [
        [stage(5, "SUSPENDED"), MOVED, stage(8, "INVOKED")],
        [stage(5, "INVOKED"), stage(7, "INVOKED"), MOVED],
    ]
}
BAD: dict[str, list[list[Event]]] = {
    "R1": [
        [stage(5, "PAUSED"), stage(7, "INVOKED"), MOVED],
        [MOVED, JournalMismatched(3.0, "inv", "dp", "another step")],
        [StepRanInCheck(1.0, "inv")],
    ]
}
