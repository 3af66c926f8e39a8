"""Good and bad histories for the checkers of flow control."""

from __future__ import annotations

from restate_node.sim.history.batches import BystanderSent, CallPostponed, FanOutStarted
from restate_node.sim.history.events import Event
from restate_node.sim.history.flow import QueueStateChanged, RuleApplied, Standing
from restate_node.sim.history.invocations import StageReached

ONE = RuleApplied(0.0, 0, "s/*", concurrency=1)
SLOW = RuleApplied(0.0, 0, "*", per_second=1)


def step(name: str, standing: Standing = "runs", at: float = 1.0, key: str = "k") -> Event:
    return QueueStateChanged(at, 0, int(at * 1000), name, ("s", key), standing)


def beside(rule: str | None, *stages: tuple[str, str]) -> list[Event]:
    """A call of a fan-out and a bystander reach these stages, each in a record of its own."""
    return [
        ONE,
        FanOutStarted(0.5, "caller", rule),
        BystanderSent(0.5, "other", "caller"),
        *(
            StageReached(1.0, "n1", 0, lsn, call, stage, 1, caller="caller" * (call == "own"))
            for lsn, (call, stage) in enumerate(stages)
        ),
    ]


GOOD: dict[str, list[list[Event]]] = {
    "F1": [
        [ONE, step("a"), step("a", "is away"), step("b"), step("c", key="other")],
        [step("a"), step("b"), ONE],
        [ONE, RuleApplied(0.0, 0, "s/k"), step("a"), step("b")],
    ],
    "F2": [[SLOW, step("a"), step("b", at=2.0)]],
    "F3": [
        [step("a", "waits"), step("b", "waits"), step("a", "is away"), step("b")],
        [step("a", "backs off"), step("b", "waits"), step("a"), step("c", "returns"), step("b")],
    ],
    "F4": [[ONE, step("a"), step("a", "is suspended", 1.3), step("b", at=1.3)]],
    "F5": [
        beside("s/*", ("own", "INVOKED"), ("other", "INBOXED")),
        beside(None, ("own", "INBOXED"), ("other", "INBOXED")),
    ],
}
BAD: dict[str, list[list[Event]]] = {
    "F1": [[step("a"), ONE, step("b")], [ONE, RuleApplied(0.0, 0, "*/k"), step("a"), step("b")]],
    "F2": [[SLOW, step("a"), step("b", at=1.99, key="other")]],
    "F3": [[step("a", "waits"), step("b", "waits"), step("b")]],
    "F4": [[ONE, step("a"), step("a", "is suspended", 1.1), step("b", at=1.1)]],
    "F5": [
        beside("s/*", ("own", "INBOXED"), ("other", "INBOXED")),
        beside(None, ("own", "INVOKED"), ("other", "INBOXED"), ("own", "COMPLETED")),
        [
            *beside(None, ("own", "INBOXED"), ("other", "INBOXED")),
            CallPostponed(2.0, "n1", 0, 2, "own", "caller"),
        ],
    ],
}
