"""P6: a workflow runs once per key, and a call runs once per idempotency key. All callers get the
same result. Each run returns a unique random number, so a second run would be visible.
"""

from __future__ import annotations

from collections.abc import Iterator

from restate_node.sim.checkers.checker import Checker
from restate_node.sim.history.events import History
from restate_node.sim.history.invocations import InvocationCalled, InvocationReturned


def find(history: History) -> Iterator[str]:
    singles = {event.call: event.single for event in history.of(InvocationCalled) if event.single}
    first: dict[str, InvocationReturned] = {}
    for answer in history.of(InvocationReturned):
        single = singles.get(answer.call)
        if single is None:
            continue
        before = first.setdefault(single, answer)
        if before.outcome != answer.outcome:
            yield (
                f"{single}: {before.node} received {before.outcome!r} at {before.at:.3f}s, and "
                f"{answer.node} received {answer.outcome!r} at {answer.at:.3f}s"
            )


CHECKER = Checker("P6", "a workflow key and an idempotency key have one result", find)
