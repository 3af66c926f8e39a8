"""T1: each moment of a schedule runs once. No moment runs twice, no run lacks a moment, and a
schedule that neither skips nor pauses has run all its moments in the end.
"""

from __future__ import annotations

from collections.abc import Iterator

from restate_node.sim.checkers.checker import Checker
from restate_node.sim.history.events import History
from restate_node.sim.history.invocations import InvocationsSettled
from restate_node.sim.history.schedules import ScheduleConfirmed, ScheduleFired


def find(history: History) -> Iterator[str]:
    positions: dict[tuple[str, int], set[tuple[int, int]]] = {}
    for run in history.of(ScheduleFired):
        positions.setdefault((run.schedule, run.moment), set()).add((run.partition, run.lsn))
    moments = {event.schedule: event.moments for event in history.of(ScheduleConfirmed)}
    for (name, moment), found in positions.items():
        if len(found) > 1:
            yield f"moment {moment} of {name} was invoked at (partition, LSN) {sorted(found)}"
        if name in moments and moment not in moments[name]:
            yield f"{name} ran for {moment}, which is none of its moments"
    if history.last(InvocationsSettled) is not None:
        owed = {(e.schedule, moment) for e in history.of(ScheduleConfirmed) for moment in e.owed}
        for name, moment in sorted(owed - positions.keys()):
            yield f"moment {moment} of {name} never ran"


CHECKER = Checker("T1", "each moment of a schedule runs once", find)
