"""Good and bad histories for the checkers of flow control."""

from __future__ import annotations

from restate_node.sim.history.events import Event
from restate_node.sim.history.flow import QueueStateChanged, RuleApplied, Standing

ONE = RuleApplied(0.0, 0, "s/*", concurrency=1)
SLOW = RuleApplied(0.0, 0, "*", per_second=1)


def step(name: str, standing: Standing = "runs", at: float = 1.0, key: str = "k") -> Event:
    return QueueStateChanged(at, 0, int(at * 1000), name, ("s", key), standing)


GOOD: dict[str, list[list[Event]]] = {
    "F1": [
        [ONE, step("a"), step("a", "is away"), step("b"), step("c", key="other")],
        [step("a"), step("b"), ONE],
        [ONE, RuleApplied(0.0, 0, "s/k"), step("a"), step("b")],
    ],
    "F2": [[SLOW, step("a"), step("b", at=2.0)]],
    "F3": [[step("a", "waits"), step("b", "waits"), step("a", "is away"), step("b")]],
}
BAD: dict[str, list[list[Event]]] = {
    "F1": [[step("a"), ONE, step("b")], [ONE, RuleApplied(0.0, 0, "*/k"), step("a"), step("b")]],
    "F2": [[SLOW, step("a"), step("b", at=1.99, key="other")]],
    "F3": [[step("a", "waits"), step("b", "waits"), step("b")]],
}
