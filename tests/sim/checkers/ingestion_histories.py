"""Good and bad histories for the checker of ingestion."""

from __future__ import annotations

from restate_node.sim.history.events import Event
from restate_node.sim.history.ingestion import OffsetInvoked, OffsetsCommitted
from restate_node.sim.history.invocations import InvocationsSettled

COMMITTED = OffsetsCommitted(1.0, "p", 2)
FIRST, SECOND = OffsetInvoked(2.0, 0, 5, "p", 0, "a"), OffsetInvoked(2.0, 0, 5, "p", 1, "b")
SETTLED = InvocationsSettled(9.0, ())

GOOD: dict[str, list[list[Event]]] = {
    "I1": [
        [COMMITTED, FIRST, SECOND, FIRST, SECOND, SETTLED],
        [OffsetInvoked(1.0, 1, 5, "p", 1, "b"), FIRST],
        [COMMITTED],
    ]
}
BAD: dict[str, list[list[Event]]] = {
    "I1": [
        [FIRST, OffsetInvoked(3.0, 0, 6, "p", 0, "a")],
        [FIRST, OffsetInvoked(3.0, 1, 5, "p", 0, "c")],
        [SECOND, FIRST],
        [COMMITTED, SECOND, SETTLED],
    ]
}
