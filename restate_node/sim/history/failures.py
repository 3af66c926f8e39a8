"""Events of a history about failing workflows, their hook and their restarts. See `history`."""

from __future__ import annotations

from restate_node.sim.history.events import Event, Line


class OrderRan(Event, frozen=True):
    """A workflow with a hook has got past the journal entries that a restart keeps.

    Its step returned `number`, which it wrote to its state and to a promise. `state` and `promise`
    are the values that it read back.
    """

    invocation: str
    key: str
    former_key: str | None
    number: str
    state: str | None
    promise: str

    def line(self) -> Line:
        found = f"{self.number}, state {self.state}, promise {self.promise}"
        return "service", "order", f"{self.key} as {self.invocation} has {found}"


class HookCalled(Event, frozen=True):
    """An attempt of the invocation `hook` got the event that `invocation` failed or paused."""

    hook: str
    invocation: str
    status: str

    def line(self) -> Line:
        return "service", "hook", f"{self.hook} learns that {self.invocation} has {self.status}"


class RestartResult(Event, frozen=True):
    """An operator has asked to continue a workflow under this key."""

    node: str
    key: str
    status: str

    def line(self) -> Line:
        return self.node, "restart", f"as {self.key}: {self.status.lower()}"
