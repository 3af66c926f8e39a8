"""Good and bad histories for the checkers of hooks and of restarted workflows."""

from __future__ import annotations

from restate_node.sim.history.events import Event
from restate_node.sim.history.failures import HookCalled, OrderRan, RestartResult
from restate_node.sim.history.invocations import InvocationsSettled, StageReached

ORDER = OrderRan(1.0, "inv", "o", None, "#1", None, "#1")
FAILED = StageReached(2.0, "n1#1", 0, 7, "inv", "COMPLETED", 1, "402 declined", True)
SETTLED = InvocationsSettled(9.0, ())


def paused(run: int, node: str = "n1#1") -> StageReached:
    return StageReached(2.0, node, 0, run, "inv", "PAUSED", run)


def heard(hook: str, status: str = "failed", invocation: str = "inv") -> HookCalled:
    return HookCalled(3.0, hook, invocation, status)


def again(number: str = "#1", state: str | None = "#1", promise: str = "#1") -> OrderRan:
    return OrderRan(4.0, "new", "o+", "o", number, state, promise)


def said(status: str) -> RestartResult:
    return RestartResult(3.0, "n1#1", "o+", status)


GOOD: dict[str, list[list[Event]]] = {
    "P15": [
        [ORDER, FAILED, heard("a"), heard("a"), SETTLED],
        [ORDER, paused(1), paused(1, "n2#1"), heard("a", "paused"), SETTLED],
        [ORDER, FAILED],
    ],
    "P16": [[ORDER, said("DONE"), said("KEY_TAKEN"), again(), SETTLED], [ORDER, said("DONE")]],
}
BAD: dict[str, list[list[Event]]] = {
    "P15": [
        [ORDER, FAILED, SETTLED],
        [ORDER, FAILED, heard("a"), heard("b")],
        [ORDER, paused(1), paused(2), heard("a", "paused"), SETTLED],
        [ORDER, FAILED, heard("a"), heard("b", invocation="a")],
    ],
    "P16": [
        [ORDER, again("#2", "#2", "#2")],
        [ORDER, again(state=None)],
        [ORDER, again(promise="open")],
        [ORDER, said("DONE"), said("DONE"), again()],
        [ORDER, said("KEY_TAKEN"), SETTLED],
    ],
}
