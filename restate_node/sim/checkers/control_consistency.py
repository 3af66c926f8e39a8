"""P13: an answer to an operator is true. A killed invocation has ended as killed, and a paused one
has stopped. An ended invocation can be restarted, unless it was purged or never began. An
invocation is killed or cancelled only if an operator requested that for it or for a caller of it.
"""

from __future__ import annotations

from collections.abc import Iterator

from restate_node.sim.checkers.checker import Checker
from restate_node.sim.checkers.operator_requests import COMPLETED, orders_in
from restate_node.sim.history.events import History
from restate_node.sim.history.invocations import (
    JOURNAL_KEPT_SECONDS,
    ControlRequested,
    ControlReturned,
    StageReached,
)

DONE = "DONE"
EXPECTED: dict[tuple[str, str], tuple[str, str]] = {
    ("KILL", DONE): ("COMPLETED", "409 killed"),
    ("CANCEL", DONE): ("COMPLETED", "409 canceled"),
    ("PAUSE", DONE): ("PAUSED", ""),
    ("PAUSE", "ALREADY"): ("PAUSED", ""),
    ("RESUME", DONE): ("INVOKED", ""),
    ("PURGE", DONE): ("FORGOTTEN", ""),
}
"""The stage and outcome that a replica must have seen, for each order and its answer."""
BY_FORCE = ("409 killed", "409 canceled", "409 cancelled")


AGAIN = "RESTART_AS_NEW"
PURGING = ("PURGE", "PURGE_JOURNAL")
SKEW_SECONDS = 1.0
"""The allowed difference between the clocks of leaders and those of the replicas that report the
end."""


def find(history: History) -> Iterator[str]:
    yield from _broken_promises(history)
    yield from _not_made_again(history)
    yield from _unwanted_ends(history)


def _broken_promises(history: History) -> Iterator[str]:
    """Find answers to operators that claim a state which no replica had reached by then.

    A leader must answer only after it has applied the request.
    """
    ordered: dict[int, ControlRequested] = {}
    seen: set[tuple[str, str, str]] = set()
    for event in history.events:
        match event:
            case ControlRequested():
                ordered[event.order] = event
            case StageReached():
                seen.add((event.invocation, event.stage, event.outcome))
            case ControlReturned():
                order = ordered[event.order]
                expected = EXPECTED.get((order.control, event.status))
                if expected is not None and (order.invocation, *expected) not in seen:
                    yield (
                        f"{order.control.lower()} of {order.invocation}, ordered at "
                        f"{order.at:.3f}s: {event.node} received {event.status.lower()} at "
                        f"{event.at:.3f}s, but no replica has it {' '.join(expected).lower()}"
                    )
            case _:
                pass


def _not_made_again(history: History) -> Iterator[str]:
    """Find restarts that were wrongly refused.

    Operators request restarts only for ended invocations, and `invocation_durability` checks the
    new invocation. The retention counts from the time in the log record, which is the same on all
    replicas.
    """
    ordered = {event.order: event for event in history.of(ControlRequested)}
    ended: dict[str, float] = {}
    for event in history.of(StageReached):
        if event.stage == COMPLETED:
            at = event.at if event.written_at is None else event.written_at
            ended.setdefault(event.invocation, at)
    begun = {event.invocation for event in history.of(StageReached) if event.stage == "INVOKED"}
    orders = orders_in(history)
    for said in history.of(ControlReturned):
        order = ordered[said.order]
        if order.control != AGAIN or said.status == DONE:
            continue
        if said.status == "NOT_FOUND" and order.invocation not in begun:
            continue
        is_late = said.at > ended[order.invocation] + JOURNAL_KEPT_SECONDS - SKEW_SECONDS
        if said.status == "JOURNAL_MISSING" and is_late:
            continue
        if not any(orders.is_ordered(purge, order.invocation, said.at) for purge in PURGING):
            yield (
                f"{order.invocation} had ended, but was not restarted when {order.node} requested "
                f"that at {order.at:.3f}s: {said.status.lower()} at {said.at:.3f}s"
            )


def _unwanted_ends(history: History) -> Iterator[str]:
    orders = orders_in(history)
    reported: set[str] = set()
    for event in history.of(StageReached):
        by_force = event.is_failure and event.outcome in BY_FORCE
        if not by_force or event.invocation in reported:
            continue
        if not orders.may_end(event.invocation, event.at):
            reported.add(event.invocation)
            yield (
                f"{event.invocation} ended with {event.outcome!r} at LSN {event.lsn} of partition "
                f"{event.partition} ({event.at:.3f}s on {event.node}); no operator requested that"
            )


CHECKER = Checker(
    "P13", "answers to operators are true, and only they end invocations by force", find
)
