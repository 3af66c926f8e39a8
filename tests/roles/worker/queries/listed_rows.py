"""Shared by the tests of lists: invocations with random histories, and a leader that runs some."""

from __future__ import annotations

from random import Random
from typing import Any, cast

from restate_node.protocol.partition.invocation_index import InvocationIndex
from restate_node.protocol.partition.invocation_table import InvocationRecord, Stage
from restate_node.roles.worker.queries.invocation_rows import Tables, View
from restate_node.types.execution.invocations import (
    Failure,
    RawInvocationId,
    Retention,
    Success,
    raw_id,
)
from restate_node.types.execution.targets import Target, TargetKind
from restate_node.types.ids import PartitionId
from restate_node.types.wal import Pinned

P = PartitionId(3)
TARGETS = [
    Target(TargetKind.SERVICE, "Greeter", "greet"),
    Target(TargetKind.SERVICE, "Greeter", "leave"),
    Target(TargetKind.OBJECT_EXCLUSIVE, "Counter", "add", "mine"),
]


class Run:
    """The attributes of a run that introspection reads."""

    attempt = None
    retry_count = 0
    deployment = server = last_failure = None

    def __init__(self, invocation: RawInvocationId, rng: Random) -> None:
        self.invocation = invocation
        self.last_start_ms = rng.choice([None, 5])
        self.next_retry_ms = rng.choice([None, 5])


class Runs:
    """An invoker that has begun some invocations."""

    def __init__(self, runs: list[Run]) -> None:
        self.runs = {run.invocation: run for run in runs}

    def find(self, invocation: RawInvocationId) -> Run | None:
        return self.runs.get(invocation)

    def begun(self) -> list[Run]:
        return list(self.runs.values())


def some_record(rng: Random) -> InvocationRecord:
    stage = rng.choice(list(Stage))
    outcome = rng.choice([Success(b"1"), Failure(500, "no")]) if stage is Stage.COMPLETED else None
    retention = Retention(rng.choice([0, 1000, 1000]), 0)
    times = (rng.randrange(5), rng.randrange(5))  # few, so that many are equal
    pinned = rng.choice([None, Pinned("dp_1", 5), Pinned("dp_2", 5)])
    record = InvocationRecord(
        stage, rng.choice(TARGETS), *times, 1, retention, outcome=outcome, pinned=pinned
    )
    if stage is not Stage.COMPLETED:
        return record
    return record.with_(completed_at_ms=times[0] + rng.randrange(-1, 8))  # a clock was set back


def view_of(store: Tables, index: InvocationIndex, rng: Random, uuid: int = 1) -> View:
    """A view with runs of random invocations, some of which are no longer invoked."""
    ids = [raw_id(n, uuid) for n in range(30) if rng.random() < 0.3]
    runs = Runs([Run(invocation, rng) for invocation in ids])
    return View(store, index, cast("Any", runs), cast("Any", None))
