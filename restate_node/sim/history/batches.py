"""Events of a history about batches over chains of calls, fan-outs and retries. See `history`."""

from __future__ import annotations

from restate_node.sim.history.events import Event, Line, PartitionEvent


class TripCharged(Event, frozen=True):
    """An attempt of the invocation has taken the payment for a trip."""

    invocation: str
    trip: str

    def line(self) -> Line:
        return "service", "charge", f"{self.invocation} charges {self.trip}"


class FanOutStarted(Event, frozen=True):
    """A client submits the caller of a fan-out, whose calls all wait for one key or one slot."""

    caller: str
    rule: str | None
    """The pattern of the rule that has the slot. None if the calls wait for a key."""

    def line(self) -> Line:
        return "client", "fan-out", f"{self.caller} calls under {self.rule or 'one key'}"


class BystanderSent(Event, frozen=True):
    """A client submits a call that needs the key or the slot of a fan-out, which is stopped."""

    invocation: str
    beside: str
    """The caller of that fan-out."""

    def line(self) -> Line:
        return "client", "fan-out", f"{self.invocation} competes with the calls of {self.beside}"


class CallPostponed(PartitionEvent, frozen=True):
    """The stop of its caller has reached a call that has not begun."""

    invocation: str
    caller: str

    def line(self) -> Line:
        return self._line("stage", f"{self.invocation} is postponed")


class CompensationStarted(Event, frozen=True):
    """The booking of a trip was cancelled, and its handler begins to undo it."""

    invocation: str
    trip: str

    def line(self) -> Line:
        return "service", "undo", f"{self.invocation} begins to release {self.trip}"


class TripReleased(Event, frozen=True):
    """The last step of that compensation has run."""

    trip: str

    def line(self) -> Line:
        return "service", "undo", f"{self.trip} is released"


class PaidStepFinished(Event, frozen=True):
    """A handler has got the stored result of a step. Each run of the step has its own receipt."""

    step: str
    receipt: int

    def line(self) -> Line:
        return "service", "paid", f"{self.step} has the receipt {self.receipt}"


class PaymentBooked(Event, frozen=True):
    """The bank has charged (1) or refunded (-1) a transfer, under a key that was new to it."""

    key: str
    amount: int

    def line(self) -> Line:
        return "service", "paid", f"{self.key} is {'charged' if self.amount > 0 else 'refunded'}"


class TransferEnded(Event, frozen=True):
    """A transfer has got the success of its shipment."""

    key: str

    def line(self) -> Line:
        return "service", "paid", f"{self.key} has shipped"
