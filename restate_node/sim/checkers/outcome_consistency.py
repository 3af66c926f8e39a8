"""P12: an invocation has one outcome. Waiting clients, handlers that attach to it or ask for its
output, and all replicas get the same one. If it is not a failure, the handler returned it.
Each retry counts as an invocation, with `#` and its number behind the id.
"""

from __future__ import annotations

from collections.abc import Iterator

from restate_node.sim.checkers.checker import Checker
from restate_node.sim.checkers.operator_requests import COMPLETED, orders_in
from restate_node.sim.history.events import History
from restate_node.sim.history.invocations import (
    HandlerReturned,
    InvocationCalled,
    InvocationReturned,
    OutcomeObserved,
    StageReached,
)

Report = tuple[float, str, str, str]
"""A report of an outcome: time, observer, invocation and outcome."""
NOT_FOUND = "404 not found"


def find(history: History) -> Iterator[str]:
    orders = orders_in(history)
    first: dict[str, Report] = {}
    for report in _reports(history):
        at, who, invocation, outcome = report
        if orders.is_ordered("PURGE", invocation, at):
            continue
        if outcome == NOT_FOUND and orders.may_be_unknown(invocation, at):
            continue
        before = first.setdefault(invocation, report)
        if before[3] != outcome:
            yield (
                f"{invocation}: {before[1]} saw at {before[0]:.3f}s that it had ended with "
                f"{before[3]!r}, and {who} saw at {at:.3f}s {outcome!r}"
            )
    yield from _invented(history)


def _reports(history: History) -> Iterator[Report]:
    calls: dict[int, InvocationCalled] = {}
    singles: dict[str, str] = {}
    for event in history.events:
        match event:
            case InvocationCalled():
                calls[event.call] = event
                singles[event.single] = event.invocation
            case InvocationReturned():
                yield event.at, event.node, calls[event.call].invocation, event.outcome
            case OutcomeObserved() if event.other not in singles and " " in event.other:
                pass  # A workflow that no client has called.
            case OutcomeObserved():
                other = singles.get(event.other, event.other)
                # A request for a workflow may arrive before the workflow itself.
                if event.outcome != NOT_FOUND or other == event.other:
                    yield event.at, event.observer, other, event.outcome
            case StageReached(stage="COMPLETED"):
                yield event.at, event.node, event.invocation, event.outcome
            case _:
                pass


def _invented(history: History) -> Iterator[str]:
    returned = {(event.invocation, event.value) for event in history.of(HandlerReturned)}
    for event in history.of(StageReached):
        is_value = event.stage == COMPLETED and not event.is_failure
        if is_value and (event.invocation.partition("#")[0], event.outcome) not in returned:
            yield (
                f"{event.invocation}: {event.node} saw it end with {event.outcome!r} at LSN "
                f"{event.lsn}, which its handler never returned"
            )


CHECKER = Checker("P12", "an invocation has one outcome, and all observers get it", find)
