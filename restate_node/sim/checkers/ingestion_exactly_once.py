"""I1: each acknowledged offset of a producer becomes one invocation. The offsets that a partition
invokes rise, no two partitions invoke the same offset, and none is missing in the end.
"""

from __future__ import annotations

from collections.abc import Iterator

from restate_node.sim.checkers.checker import Checker
from restate_node.sim.history.events import History
from restate_node.sim.history.ingestion import OffsetInvoked, OffsetsCommitted
from restate_node.sim.history.invocations import InvocationsSettled


def find(history: History) -> Iterator[str]:
    invoked: set[tuple[str, int]] = set()
    previous: dict[tuple[str, int], int] = {}
    # All replicas report the same calls. The first reports have the order of the log.
    calls = {(e.partition, e.lsn, e.invocation): e for e in history.of(OffsetInvoked)}
    for call in calls.values():
        name = (
            f"partition {call.partition}, LSN {call.lsn}: offset {call.offset} of {call.producer}"
        )
        if (call.producer, call.offset) in invoked:
            yield f"{name} was invoked again"
        elif call.offset < (before := previous.get((call.producer, call.partition), 0)):
            yield f"{name} was invoked after offset {before}"
        invoked.add((call.producer, call.offset))
        previous[call.producer, call.partition] = call.offset
    if history.last(InvocationsSettled) is not None:
        owed = {(e.producer, n) for e in history.of(OffsetsCommitted) for n in range(e.count)}
        for producer, offset in sorted(owed - invoked):
            yield f"offset {offset} of {producer} was acknowledged, but never invoked"


CHECKER = Checker("I1", "each acknowledged offset becomes one invocation, in order", find)
