"""P5: an object runs one exclusive call at a time. No other invocation writes between two writes of
an invocation, and callers see one consistent variable. State patches of operators are also writers.
"""

from __future__ import annotations

from collections.abc import Iterator

from restate_node.sim.checkers.checker import Checker
from restate_node.sim.history.events import History
from restate_node.sim.history.invocations import (
    InvocationCalled,
    InvocationReturned,
    ObjectWritten,
    RegisterPatched,
)
from restate_node.sim.linearizability import (
    CompareAndSwap,
    Operation,
    Read,
    Request,
    Value,
    Write,
    check,
    violations,
)

EMPTY = ""
YES = "yes"


def find(history: History) -> Iterator[str]:
    yield from _interleaved(history)
    yield from map(str, violations(check(_operations(history), initial=EMPTY)))


def _interleaved(history: History) -> Iterator[str]:
    """Find interleaved writers of a key, in the order of the log, whichever replica saw them."""
    writes: dict[tuple[int, str], dict[int, ObjectWritten]] = {}
    for event in history.of(ObjectWritten):
        writes.setdefault((event.partition, event.object), {}).setdefault(event.lsn, event)
    for (partition, name), by_lsn in writes.items():
        done: dict[str, ObjectWritten] = {}
        present: ObjectWritten | None = None
        for lsn in sorted(by_lsn):
            event = by_lsn[lsn]
            if present is not None and present.writer != event.writer:
                done[present.writer] = present
            if event.writer in done:
                yield (
                    f"partition {partition}: {event.writer} wrote {name} at LSN "
                    f"{done[event.writer].lsn} and at LSN {lsn}; others wrote in between"
                )
            present = event


def _operations(history: History) -> list[Operation]:
    """The calls of registers as operations for the linearizability check.

    A failed or unanswered call has an unknown result, because it may have written before it
    stopped.
    """
    called = {
        event.call: event
        for event in history.of(InvocationCalled)
        if event.handler.startswith("Register/")
    }
    answered = {event.call: event for event in history.of(InvocationReturned)}
    operations = [
        Operation(event.key, Write(event.value), event.at) for event in history.of(RegisterPatched)
    ]
    for number, call in called.items():
        request, answer = _request(call), answered.get(number)
        if answer is None or answer.is_failure:
            operations.append(Operation(call.key, request, call.at))
        else:
            result = _result(request, answer.outcome)
            operations.append(Operation(call.key, request, call.at, answer.at, result))
    return operations


def _request(call: InvocationCalled) -> Request:
    match call.handler:
        case "Register/set":
            return Write(call.argument)
        case "Register/swap":
            expected, _, value = call.argument.partition(">")
            return CompareAndSwap(expected, value)
        case _:
            return Read()


def _result(request: Request, outcome: str) -> Value:
    match request:
        case Write():
            return None
        case CompareAndSwap():
            return outcome == YES
        case Read():
            return outcome


CHECKER = Checker("P5", "an object has one writer at a time and is linearizable", find)
