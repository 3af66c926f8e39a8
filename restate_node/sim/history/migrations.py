"""Events of a history about checks of journals, and moves to other code. See `history`."""

from __future__ import annotations

from restate_node.sim.history.events import Event, Line, PartitionEvent


class InvocationMigrated(PartitionEvent, frozen=True):
    """A replica has pinned an invocation to another deployment."""

    invocation: str
    deployment: str

    def line(self) -> Line:
        return self._line("move", f"{self.invocation} to {self.deployment}")


class JournalMismatched(Event, frozen=True):
    """An attempt has sent a journal to code that it does not fit."""

    invocation: str
    deployment: str
    text: str

    def line(self) -> Line:
        return "service", "misfit", f"{self.invocation} on {self.deployment}: {self.text}"


class StepRanInCheck(Event, frozen=True):
    """A handler has executed a step during a check."""

    invocation: str

    def line(self) -> Line:
        return "service", "step", f"{self.invocation}, in a check"
