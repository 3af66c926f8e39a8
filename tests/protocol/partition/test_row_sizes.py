"""The kind under which a diagnosis counts the rows of an invocation."""

from __future__ import annotations

import pytest

from restate_node.protocol.partition.invocations.stages import Stage
from restate_node.protocol.partition.row_sizes import sizes_of
from restate_node.protocol.partition.rows.invocation_table import InvocationRecord, write_invocation
from restate_node.protocol.partition.rows.journal_table import ENTRY
from restate_node.types.diagnosis.facts import UNFINISHED
from restate_node.types.execution.invocations import RawInvocationId, Retention
from restate_node.types.execution.targets import Target, TargetKind


@pytest.mark.parametrize("stage", Stage)
def test_only_completed_invocations_have_journals_and_results(stage: Stage) -> None:
    """Goal: a backlog does not count as rows that a purge deletes."""
    invocation, target = RawInvocationId(bytes(24)), Target(TargetKind.SERVICE, "Cart", "add")
    record = write_invocation(invocation, InvocationRecord(stage, target, 0, 0, 1, Retention()))
    rows = {record.key: record.value, ENTRY + invocation + bytes(4): bytes(100)}
    kinds = {kind for kind, _ in sizes_of(rows, rows.items())}
    assert kinds == ({"journals", "results"} if stage is Stage.COMPLETED else {UNFINISHED})
