"""Good and bad histories for the checker of schedules."""

from __future__ import annotations

from restate_node.sim.history.events import Event
from restate_node.sim.history.invocations import InvocationsSettled
from restate_node.sim.history.schedules import ScheduleConfirmed, ScheduleFired

CREATED = ScheduleConfirmed(1.0, "a", range(10, 12), owed=range(11, 12))
RAN = ScheduleFired(2.0, 0, 5, "a", 11)
SETTLED = InvocationsSettled(9.0, ())

GOOD: dict[str, list[list[Event]]] = {"T1": [[CREATED, RAN, RAN, SETTLED], [CREATED]]}
BAD: dict[str, list[list[Event]]] = {
    "T1": [
        [RAN, ScheduleFired(3.0, 0, 6, "a", 11)],
        [CREATED, ScheduleFired(3.0, 0, 6, "a", 12)],
        [CREATED, SETTLED],
    ]
}
