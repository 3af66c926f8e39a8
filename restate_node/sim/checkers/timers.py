"""P7: a timer never fires early, except for the difference of clocks, and every timer fires. It
need not fire if its invocation has ended with a failure before.
"""

from __future__ import annotations

from collections.abc import Iterator

from restate_node.sim.checkers.checker import Checker
from restate_node.sim.checkers.operator_requests import orders_in
from restate_node.sim.history.events import History
from restate_node.sim.history.invocations import (
    InvocationCalled,
    InvocationsSettled,
    TimerFired,
    TimerSet,
)

ROUNDING_SECONDS = 0.002


def find_early(history: History) -> Iterator[str]:
    for rang in history.of(TimerFired):
        if rang.at < rang.due - rang.skew - ROUNDING_SECONDS:
            yield (
                f"{rang.timer} fired at {rang.at:.3f}s and was due at {rang.due:.3f}s; clocks "
                f"differ by {rang.skew:.3f}s at most"
            )


def find_silent(history: History) -> Iterator[str]:
    """Check that all timers have fired at the end. An aborted run proves nothing."""
    settled = history.last(InvocationsSettled)
    if settled is None:
        return
    rang = {event.timer for event in history.of(TimerFired)}
    reported = _stopped(history)
    for event in history.of(TimerSet):
        is_due = event.due < settled.at
        if is_due and event.timer not in rang and event.timer not in reported:
            reported.add(event.timer)
            yield (
                f"{event.timer}, due at {event.due:.3f}s, had not fired when the run ended at "
                f"{settled.at:.3f}s"
            )


def _stopped(history: History) -> set[str]:
    """Timers of invocations that ended with a failure. The timer of a step is named
    `invocation/number`, and that of a delayed call after its argument.
    """
    failed = orders_in(history).failed
    delayed = {e.argument for e in history.of(InvocationCalled) if e.invocation in failed}
    timers = {event.timer for event in history.of(TimerSet)}
    return {name for name in timers if name in delayed or name.split("/")[0] in failed}


NEVER_EARLY = Checker("P7", "a timer never fires early", find_early)
ALL_RING = Checker("P7, in the end", "every timer fires", find_silent)
