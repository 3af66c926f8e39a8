"""P14: no handler begins before its call is durable. Otherwise a crash could lose the call after
its first steps, and nothing would complete or compensate them.

Replicas apply only committed records. So a call is known to be durable once any replica has moved
it to the stage INVOKED. Each handler records a step as its first action.
"""

from __future__ import annotations

from collections.abc import Iterator

from restate_node.sim.checkers.checker import Checker
from restate_node.sim.history.events import History
from restate_node.sim.history.invocations import StageReached, StepObserved


def find(history: History) -> Iterator[str]:
    durable: set[str] = set()
    for event in history.events:
        if isinstance(event, StageReached) and event.stage == "INVOKED":
            durable.add(event.invocation)
        elif isinstance(event, StepObserved) and event.invocation not in durable:
            yield f"{event.invocation} ran at {event.at:.3f}s, before any replica had invoked it"


CHECKER = Checker("P14", "no handler begins before its call is durable", find)
