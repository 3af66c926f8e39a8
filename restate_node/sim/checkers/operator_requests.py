"""The requests of operators in a history, by invocation. They are valid reasons for a failure or a
missing invocation. Several checkers use them.
"""

from __future__ import annotations

from dataclasses import dataclass, field

from restate_node.sim.history.events import History
from restate_node.sim.history.invocations import ControlRequested, StageReached

ENDING = ("KILL", "CANCEL")
COMPLETED = "COMPLETED"
INVOKED = "INVOKED"


@dataclass(slots=True)
class OperatorRequests:
    """The requests and their effects, by invocation."""

    first: dict[tuple[str, str], float] = field(default_factory=dict[tuple[str, str], float])
    """Time of the first request, by invocation and control."""
    began: dict[str, float] = field(default_factory=dict[str, float])
    """When a replica first saw the invocation run."""
    failed: set[str] = field(default_factory=set[str])
    """Invocations that ended with a failure on a replica."""
    callers: dict[str, str] = field(default_factory=dict[str, str])
    """The waiting caller of each invocation."""

    def is_ordered(self, control: str, invocation: str, at: float) -> bool:
        """Whether an operator requested this `control` for the invocation before the time `at`."""
        return self.first.get((invocation, control), at) < at

    def may_be_unknown(self, invocation: str, at: float) -> bool:
        """Whether the invocation may be unknown: it was purged, or ended before it started."""
        if self.is_ordered("PURGE", invocation, at):
            return True
        return self.began.get(invocation, at) >= at and self.may_end(invocation, at)

    def may_end(self, invocation: str, at: float) -> bool:
        """Whether an operator requested the end of the invocation or of one of its callers."""
        name = invocation
        while name:
            if any(self.is_ordered(control, name, at) for control in ENDING):
                return True
            name = self.callers.get(name, "")
        return False


def orders_in(history: History) -> OperatorRequests:
    """Collect the operators' requests from a history."""
    orders = OperatorRequests()
    for event in history.events:
        match event:
            case ControlRequested():
                orders.first.setdefault((event.invocation, event.control), event.at)
            case StageReached():
                if event.caller:
                    orders.callers[event.invocation] = event.caller
                if event.stage == INVOKED:
                    orders.began.setdefault(event.invocation, event.at)
                if event.stage == COMPLETED and event.is_failure:
                    orders.failed.add(event.invocation)
            case _:
                pass
    return orders
