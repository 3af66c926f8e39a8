"""Good and bad histories for the checkers of batches."""

from __future__ import annotations

from restate_node.sim.history.batches import CompensationStarted, TripCharged, TripReleased
from restate_node.sim.history.events import Event
from restate_node.sim.history.invocations import InvocationsSettled

CHARGED, UNDOING = TripCharged(1.0, "inv", "t1"), CompensationStarted(1.0, "inv", "t1")
SETTLED = InvocationsSettled(9.0, ())

GOOD: dict[str, list[list[Event]]] = {
    "O1": [[CHARGED, CHARGED, TripCharged(2.0, "other", "t2")]],
    "O2": [[UNDOING, TripReleased(2.0, "t1"), SETTLED], [UNDOING]],
}
BAD: dict[str, list[list[Event]]] = {
    "O1": [[CHARGED, TripCharged(2.0, "other", "t1")]],
    "O2": [[UNDOING, TripReleased(2.0, "t2"), SETTLED]],
}
