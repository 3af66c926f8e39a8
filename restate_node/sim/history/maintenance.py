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


class RaceEnded(Event, frozen=True):
    """The caller of a race has got its outcome. That is `won` if the sure winner has won."""

    key: str
    outcome: str

    def line(self) -> Line:
        return "service", "race", f"{self.key}: {self.outcome}"


class TimerWon(Event, frozen=True):
    """A handler has got the timer that it races against a step. It first ran at `began`."""

    invocation: str
    partition: int
    began: float

    def line(self) -> Line:
        return "service", "race", f"{self.invocation} gets its timer"
