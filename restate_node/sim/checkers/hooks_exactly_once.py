"""P15: a hook gets one event for each failure and each pause, and none for its own failures."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator

from restate_node.sim.checkers.checker import Checker
from restate_node.sim.history.events import History
from restate_node.sim.history.failures import HookCalled, OrderRan
from restate_node.sim.history.invocations import InvocationsSettled, StageReached

DELIVERY_SECONDS = 2.0
"""The time before the end of a run in which an incident's event may still be in an outbox."""


def find(history: History) -> Iterator[str]:
    incidents = _incidents(history)
    calls = dict.fromkeys((e.hook, e.invocation, e.status) for e in history.of(HookCalled))
    events = Counter((invocation, status) for _, invocation, status in calls)
    happened = Counter(incident[:2] for incident in incidents)
    for invocation, status in events - happened:
        counts = f"{events[invocation, status]} events instead of {happened[invocation, status]}"
        yield f"the hook got {counts} that {invocation} has {status}"
    if (settled := history.last(InvocationsSettled)) is not None:
        due = Counter(
            one[:2] for one, at in incidents.items() if at < settled.at - DELIVERY_SECONDS
        )
        for invocation, status in due - events:
            yield f"{invocation} has {status}, and the hook got no event for that"


def _incidents(history: History) -> dict[tuple[str, str, int], float]:
    """When a replica first saw each failure or pause, by invocation, status and run number."""
    orders = {event.invocation for event in history.of(OrderRan)}
    incidents: dict[tuple[str, str, int], float] = {}
    for event in history.of(StageReached):
        if event.invocation in orders and event.stage == "PAUSED":
            incidents.setdefault((event.invocation, "paused", event.run), event.at)
        elif event.invocation in orders and event.is_failure:
            incidents.setdefault((event.invocation, "failed", 0), event.at)
    return incidents


CHECKER = Checker("P15", "a hook gets one event for each failure and each pause", find)
