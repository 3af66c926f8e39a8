"""P9: an acknowledged invocation exists, and ends with a result. It may end with a failure only if
an operator killed or cancelled it or a caller. It may be unknown only if an operator purged it, or
ended it before it started.
"""

from __future__ import annotations

from collections.abc import Iterator

from restate_node.sim.checkers.checker import Checker
from restate_node.sim.checkers.operator_requests import orders_in
from restate_node.sim.history.events import History
from restate_node.sim.history.invocations import (
    InvocationAcknowledged,
    InvocationCalled,
    InvocationReturned,
    InvocationsSettled,
    InvocationUnknown,
)


def find(history: History) -> Iterator[str]:
    calls = {event.call: event for event in history.of(InvocationCalled)}
    promised = {event.call: event for event in history.of(InvocationAcknowledged)}
    answered: set[int] = set()
    orders = orders_in(history)
    for event in history.events:
        match event:
            case InvocationReturned(is_failure=True):
                answered.add(event.call)
                if not orders.may_end(calls[event.call].invocation, event.at):
                    yield f"{_text(calls[event.call])} ended with {event.outcome!r}"
            case InvocationReturned():
                answered.add(event.call)
            case InvocationUnknown():
                answered.add(event.call)
                if not orders.may_be_unknown(calls[event.call].invocation, event.at):
                    promise = promised.get(event.call)
                    since = "" if promise is None else f", acknowledged at {promise.at:.3f}s"
                    yield f"{_text(calls[event.call])}{since}, is unknown at {event.at:.3f}s"
            case _:
                pass
    if history.last(InvocationsSettled) is None:
        return
    for number in sorted(promised.keys() - answered):
        promise = promised[number]
        yield f"{_text(calls[number])}, acknowledged at {promise.at:.3f}s, has no end"


def _text(call: InvocationCalled) -> str:
    return f"call {call.call} of {call.handler} {call.key} ({call.invocation})"


CHECKER = Checker("P9", "an acknowledged invocation exists and ends", find)
