"""R1: an invocation moves only to code that fits its journal. The check runs no step, and the move
wakes no invocation that is suspended or paused.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator

from restate_node.sim.checkers.checker import Checker
from restate_node.sim.checkers.completion_finality import StageHistory
from restate_node.sim.history.events import History
from restate_node.sim.history.invocations import StageReached
from restate_node.sim.history.migrations import (
    InvocationMigrated,
    JournalMismatched,
    StepRanInCheck,
)


def find(history: History) -> Iterator[str]:
    for event in history.of(JournalMismatched):
        yield f"{event.invocation} ran on {event.deployment} at {event.at:.3f}s: {event.text}"
    for event in history.of(StepRanInCheck):
        yield f"the check of {event.invocation} ran a step at {event.at:.3f}s"
    stages = defaultdict[str, StageHistory](StageHistory)
    for event in history.of(StageReached):
        stages[event.invocation].by_lsn[event.lsn] = event
    for invocation, lsn in dict.fromkeys(
        (e.invocation, e.lsn) for e in history.of(InvocationMigrated)
    ):
        before, after = stages[invocation].before(lsn), stages[invocation].by_lsn.get(lsn)
        if before is not None and after is not None and before.stage != after.stage:
            was, now = before.stage.lower(), after.stage.lower()
            yield f"{invocation} was {was}, and its move at LSN {lsn} made it {now}"


CHECKER = Checker("R1", "a move goes only to code that fits, runs no step and wakes nothing", find)
