"""O1: batches of restarts cause no effect twice. O2: after batches of cancellations, each
compensation runs to its end. Both hold when batches match whole chains, overlap, or break off.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator

from restate_node.sim.checkers.checker import Checker
from restate_node.sim.history.batches import CompensationStarted, TripCharged, TripReleased
from restate_node.sim.history.events import History
from restate_node.sim.history.invocations import InvocationsSettled


def _doubled_effects(history: History) -> Iterator[str]:
    """Find steps that ran in two invocations. A step may run again only in another attempt."""
    payers: defaultdict[str, set[str]] = defaultdict(set)
    for charge in history.of(TripCharged):
        payers[charge.trip].add(charge.invocation)
    for trip, invocations in payers.items():
        if len(invocations) > 1:
            yield f"{trip} was charged by {' and '.join(sorted(invocations))}"


def _cut_compensations(history: History) -> Iterator[str]:
    settled = history.last(InvocationsSettled)
    if settled is None or settled.left:
        return
    released = {event.trip for event in history.of(TripReleased)}
    for trip, invocation in {e.trip: e.invocation for e in history.of(CompensationStarted)}.items():
        if trip not in released:
            yield f"{invocation} began to undo the booking of {trip}, which was never released"


CHECKERS = (
    Checker("O1", "batches cause no effect twice", _doubled_effects),
    Checker("O2", "each compensation runs, whatever batches cancel", _cut_compensations),
)
