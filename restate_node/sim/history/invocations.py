"""Events of a history about invocations: answers to clients, steps of handlers, and writes of
replicas. See `history`.

`call` is the number of a client's call; repeated requests of the call have the same. Its invocation
may be that of another call.
"""

from __future__ import annotations

from restate_node.sim.history.events import Event, Line, PartitionEvent

TEXT_MAX = 120
JOURNAL_KEPT_SECONDS = 3.0
"""How long after its end an operator can restart a program."""

# ---------------------------------------------------------------- clients


class InvocationCalled(Event, frozen=True):
    """A client makes a call, and retries it until it gets the outcome.

    `single` is the call's workflow key or idempotency key, which must have only one result. It is
    empty if the call has neither.
    """

    node: str
    call: int
    invocation: str
    handler: str
    key: str
    argument: str
    single: str

    def line(self) -> Line:
        what = f"{self.handler} {self.key} {self.argument[:TEXT_MAX]}"
        return self.node, "call", f"call {self.call}: {what} as {self.invocation}"


class InvocationAcknowledged(Event, frozen=True):
    """The cluster has accepted the call, which must run now."""

    node: str
    call: int

    def line(self) -> Line:
        return self.node, "promised", f"call {self.call}"


class InvocationReturned(Event, frozen=True):
    """The client got the outcome of its call."""

    node: str
    call: int
    outcome: str
    is_failure: bool

    def line(self) -> Line:
        return self.node, "answer", f"call {self.call}: {self.outcome[:TEXT_MAX]}"


class InvocationUnknown(Event, frozen=True):
    """The client got the answer that the invocation does not exist."""

    node: str
    call: int

    def line(self) -> Line:
        return self.node, "unknown", f"call {self.call}"


class InvocationsSettled(Event, frozen=True):
    """All clients have the outcomes of their calls, or have stopped waiting.

    `left` lists the invocations that the leaders still hold unfinished.
    """

    left: tuple[str, ...]

    def line(self) -> Line:
        return "world", "settled", f"{len(self.left)} invocations have not ended"


# ---------------------------------------------------------------- operators


class RegisterPatched(Event, frozen=True):
    """An operator requests to replace the state of a register. The change may take effect at any
    time from now on, or never."""

    node: str
    key: str
    value: str

    def line(self) -> Line:
        return self.node, "patch", f"Register {self.key} becomes {self.value}"


class ControlRequested(Event, frozen=True):
    """An operator requests an operation on an invocation: cancel, kill, pause, resume, purge, or
    restart. Or a handler cancels another invocation, and gets no answer."""

    node: str
    order: int
    invocation: str
    control: str

    def line(self) -> Line:
        return self.node, "order", f"order {self.order}: {self.control.lower()} {self.invocation}"


class ControlReturned(Event, frozen=True):
    """The answer to the operation: done, done before, accepted, or the reason of a refusal."""

    node: str
    order: int
    status: str

    def line(self) -> Line:
        return self.node, "control", f"order {self.order}: {self.status.lower()}"


# ---------------------------------------------------------------- handlers


class StepObserved(Event, frozen=True):
    """A handler got the result of one of its steps, from the journal or as an answer. `expected` is
    the only correct value, if the handler knows it."""

    invocation: str
    step: int
    value: str
    expected: str = ""

    def line(self) -> Line:
        return "service", "step", f"{self.invocation}/{self.step} is {self.value[:TEXT_MAX]}"


class TimerSet(Event, frozen=True):
    """A client or handler has scheduled something for a time, in seconds of the run."""

    timer: str
    due: float

    def line(self) -> Line:
        return "service", "timer", f"{self.timer} is due at {self.due:.3f}s"


class TimerFired(Event, frozen=True):
    """The timer fired. A host's clock may be up to `skew` ahead of the simulation's time."""

    timer: str
    due: float
    skew: float

    def line(self) -> Line:
        return "service", "timer", f"{self.timer}, due at {self.due:.3f}s, rang"


class ReplayDiverged(Event, frozen=True):
    """A handler got a journal that differs from the one that it wrote, or a notification twice."""

    invocation: str
    text: str

    def line(self) -> Line:
        return "service", "broken", f"{self.invocation}: {self.text}"


class HandlerReturned(Event, frozen=True):
    """A handler has returned, with this result."""

    invocation: str
    value: str

    def line(self) -> Line:
        return "service", "return", f"{self.invocation}: {self.value[:TEXT_MAX]}"


class OutcomeObserved(Event, frozen=True):
    """A handler has asked for the outcome of another invocation, and got it.

    `other` is that invocation's id, or its workflow or idempotency key (`InvocationCalled.single`).
    """

    observer: str
    other: str
    outcome: str

    def line(self) -> Line:
        what = f"{self.observer} sees that {self.other} ended"
        return "service", "sees", f"{what}: {self.outcome[:TEXT_MAX]}"


# ---------------------------------------------------------------- replicas


class StageReached(PartitionEvent, frozen=True):
    """A replica has moved an invocation to another stage, or to a new run number.

    `caller` is the invocation that waits for its result. `outcome` is set if it has ended.
    """

    invocation: str
    stage: str
    run: int
    outcome: str = ""
    is_failure: bool = False
    caller: str = ""
    written_at: float | None = None
    """The time in the record that has caused it. A disk that hangs delays its application."""

    def line(self) -> Line:
        what = f"{self.invocation} is {self.stage.lower()}, run {self.run}"
        return self._line("stage", f"{what} {self.outcome[:TEXT_MAX]}".rstrip())


class EntryWritten(PartitionEvent, frozen=True):
    """A replica has written a journal entry: a command if `is_command`, else a notification."""

    invocation: str
    index: int
    is_command: bool
    digest: str

    def line(self) -> Line:
        return self._line("journal", f"entry {self.index} of {self.invocation} is {self.digest}")


class EntryDeleted(PartitionEvent, frozen=True):
    """A replica removed an entry from a journal."""

    invocation: str
    index: int

    def line(self) -> Line:
        return self._line("journal", f"no entry {self.index} of {self.invocation}")


class ObjectWritten(PartitionEvent, frozen=True):
    """A replica has changed an object's state. `writer` names the invocation or the state patch."""

    object: str
    writer: str

    def line(self) -> Line:
        return self._line("object", f"{self.object} by {self.writer}")
