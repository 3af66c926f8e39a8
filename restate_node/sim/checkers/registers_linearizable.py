"""M5: a key of the metadata store behaves like one variable."""

from __future__ import annotations

from collections.abc import Iterator

from restate_node.sim.checkers.checker import Checker
from restate_node.sim.history.events import History, RegisterCalled, RegisterReturned
from restate_node.sim.linearizability import Operation, check, violations


def find(history: History) -> Iterator[str]:
    """Find keys that are not linearizable. An inconclusive search also counts as a violation."""
    yield from map(str, violations(check(_operations(history))))


def _operations(history: History) -> list[Operation]:
    """The register operations, each as completed, or as called if it never returned.

    Operations that had no effect are left out.
    """
    operations: dict[int, Operation] = {}
    for event in history.events:
        match event:
            case RegisterCalled():
                operations[event.call] = event.operation
            case RegisterReturned(operation=None):
                del operations[event.call]
            case RegisterReturned(operation=Operation() as done):
                operations[event.call] = done
            case _:
                pass
    return list(operations.values())


CHECKER = Checker("M5", "keys of the metadata store are linearizable, with compare-and-swap", find)
