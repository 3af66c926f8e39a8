"""Results that are stored beside the rows of their invocations, and how readers see those rows."""

from __future__ import annotations

import pytest

from restate_node.protocol.partition.invocations.stages import Stage
from restate_node.protocol.partition.rows.invocation_table import (
    INVOCATION,
    InvocationRecord,
    read_invocation,
    write_invocation,
)
from restate_node.protocol.partition.rows.large_results import INLINE_BYTES_MAX, RESULT
from restate_node.protocol.partition.rows.tables import rows_of, write_applied, write_format
from restate_node.roles.worker.replica.partition_store import FAMILY, PartitionStore
from restate_node.runtime.simulated.disk import SimDisk
from restate_node.runtime.simulated.loop import SimLoop
from restate_node.runtime.simulated.volume import SimVolume
from restate_node.types.data_format import Format
from restate_node.types.execution.invocations import Failure, Outcome, Retention, Success, raw_id
from restate_node.types.execution.targets import Target, TargetKind
from restate_node.types.ids import PartitionId
from restate_node.types.log.offsets import Lsn
from tests.worlds import simulated

P = PartitionId(3)
LARGE = b"x" * (INLINE_BYTES_MAX + 1)
OUTCOMES: list[Outcome] = [Success(LARGE), Success(b"small"), Failure(500, LARGE.decode())]


def ended(outcome: Outcome) -> InvocationRecord:
    target = Target(TargetKind.SERVICE, "Greeter", "greet")
    return InvocationRecord(Stage.COMPLETED, target, 1, 2, 3, Retention(1000), outcome=outcome)


def write(store: PartitionStore, *records: InvocationRecord | None) -> None:
    transaction = store.begin()
    transaction.put([write_applied(P, Lsn(store.applied + 1))])
    transaction.put(write_invocation(raw_id(n, n), record) for n, record in enumerate(records))
    store.commit(transaction)


def stored(store: PartitionStore, kind: bytes) -> list[bytes]:
    """The values of rows as they are on the disk."""
    rows = store._store.scan(  # pyright: ignore[reportPrivateUsage]
        FAMILY, kind, kind + b"\xff", rows_max=10
    )
    return [row for _, row in rows]


@pytest.mark.parametrize("written", [Format.FIRST, Format.SECOND])
@simulated()
async def test_the_state_is_the_same_wherever_results_lie(loop: SimLoop, written: Format) -> None:
    """Goal: lists read no large result, all others read whole rows, and nodes of format 1 never
    meet another row. How: ended invocations in a store of each format.
    """
    volume = SimVolume("node", loop.streams.stream("disk"))
    disk = SimDisk(volume, loop.boot("node"))
    store = await PartitionStore.open(disk, P)
    raised = store.begin()
    raised.put([write_applied(P, Lsn(1)), write_format(P, written)])
    store.commit(raised)
    records = [ended(outcome) for outcome in OUTCOMES]
    write(store, *records)
    for number, record in enumerate(records):
        assert read_invocation(store, raw_id(number, number)) == record
    whole = [write_invocation(raw_id(n, n), record) for n, record in enumerate(records)]
    assert list(rows_of(store, INVOCATION)) == [(row.key, row.value) for row in whole]
    await store.flush()
    is_beside = written >= Format.SECOND
    assert stored(store, RESULT) == ([LARGE] if is_beside else [])
    assert (len(stored(store, INVOCATION)[0]) < INLINE_BYTES_MAX) == is_beside
    listed = read_invocation(store.summaries, raw_id(0, 0))
    assert listed == (ended(Success(b"")) if is_beside else records[0])
    write(store, None, None, None)
    await store.flush()
    assert stored(store, RESULT) == stored(store, INVOCATION) == []
