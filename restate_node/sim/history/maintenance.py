"""Events of a history about planned maintenance without any fault. See `history`."""

from __future__ import annotations

from restate_node.sim.history.events import Event, Line


class StepStarted(Event, frozen=True):
    """An HTTP service begins a step. Its handler awaits it, and gets no other notification."""

    invocation: str
    step: int
    partition: int

    def line(self) -> Line:
        return "service", "step", f"{self.invocation} begins step {self.step}"
