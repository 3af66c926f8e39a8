"""Good and bad histories for the checkers of batches."""

from __future__ import annotations

from restate_node.sim.history.batches import (
    CompensationStarted,
    FanOutStarted,
    PaidStepFinished,
    PaymentBooked,
    TransferEnded,
    TripCharged,
    TripReleased,
)
from restate_node.sim.history.events import Event
from restate_node.sim.history.flow import RuleApplied
from restate_node.sim.history.invocations import InvocationsSettled, StageReached

CHARGED, UNDOING = TripCharged(1.0, "inv", "t1"), CompensationStarted(1.0, "inv", "t1")
SETTLED = InvocationsSettled(9.0, ())


def fan_out(outcome: str, next_at: float, rule: str | None = None) -> list[Event]:
    """The holder ends at 2 s with this outcome, and the waiting call begins at `next_at`."""
    steps = [
        (1.0, "holder", "INVOKED", 1, ""),
        (1.0, "waiter", "INBOXED", 0, ""),
        (2.0, "holder", "COMPLETED", 2, outcome),
        (next_at, "waiter", "INVOKED", 1, ""),
    ]
    return [
        FanOutStarted(0.9, "caller", rule),
        *(
            StageReached(at, "n1", 0, lsn, call, stage, run, text, bool(text), "caller", at)
            for lsn, (at, call, stage, run, text) in enumerate(steps)
        ),
    ]


def receipts(*steps: str) -> list[Event]:
    """Each of these steps finishes with a receipt of its own."""
    return [PaidStepFinished(1.0, f"p1 {step} ask", number) for number, step in enumerate(steps)]


def booked(*amounts: int) -> list[Event]:
    return [PaymentBooked(1.0, "p1", amount) for amount in amounts]


SHIPPED = TransferEnded(2.0, "p1")
GOOD: dict[str, list[list[Event]]] = {
    "O1": [[CHARGED, CHARGED, TripCharged(2.0, "other", "t2")]],
    "O2": [[UNDOING, TripReleased(2.0, "t1"), SETTLED], [UNDOING]],
    "O3": [fan_out("", 2.0), fan_out("409 killed", 3.0), fan_out("409 killed", 2.0, "fan")],
    "O4": [
        2 * receipts("0", "1"),
        [PaidStepFinished(1.0, "p1 ship prepare", number) for number in (1, 2)],
    ],
    "O5": [
        [*booked(1, -1, 1), SHIPPED],
        booked(1, -1),
    ],
}
BAD: dict[str, list[list[Event]]] = {
    "O1": [[CHARGED, TripCharged(2.0, "other", "t1")]],
    "O2": [[UNDOING, TripReleased(2.0, "t2"), SETTLED]],
    "O4": [receipts("0", "0"), receipts("ship", "ship")],
    "O5": [[*booked(1, -1), SHIPPED], [*booked(1, 1), SHIPPED]],
    "O3": [
        fan_out("409 killed", 2.0),
        [RuleApplied(0.5, 0, "fan", concurrency=1), *fan_out("409 cancelled", 2.5, "fan")],
    ],
}
