"""What a call needs when a deploy has changed the kind of its handler."""

from __future__ import annotations

import pytest

from restate_node.protocol.cluster_format import ClusterFormat
from restate_node.protocol.invocation.handler_kinds import follow_kind, may_run_as
from restate_node.protocol.partition.invocations.stages import Stage
from restate_node.protocol.partition.rows.invocation_table import InvocationRecord
from restate_node.types.execution.invocations import Retention
from restate_node.types.execution.progress import KindChanged
from restate_node.types.execution.targets import Target, TargetKind

SERVICE, EXCLUSIVE, SHARED, MAIN, OF_WORKFLOW = TargetKind


@pytest.mark.parametrize(
    ("called", "present", "commands", "written", "expected"),
    [
        (SHARED, EXCLUSIVE, 1, 14, KindChanged(EXCLUSIVE)),
        (EXCLUSIVE, SHARED, 1, 14, KindChanged(SHARED)),
        (SHARED, EXCLUSIVE, 1, 13, "upgrade all nodes"),
        (SHARED, EXCLUSIVE, 2, 14, "kill the call, and restart it"),
        (EXCLUSIVE, SHARED, 2, 14, None),
        (EXCLUSIVE, SERVICE, 1, 14, None),
        (SERVICE, EXCLUSIVE, 1, 14, "kill the call, and send it again"),
        (SERVICE, SHARED, 1, 14, "kill the call, and send it again"),
        (OF_WORKFLOW, MAIN, 1, 14, "kill the call, and send it again"),
    ],
)
def test_the_table(called, present, commands: int, written: int, expected) -> None:
    """Goal: each failure names its remedy."""
    target = Target(called, "User", "remind")
    record = InvocationRecord(Stage.INVOKED, target, 0, 0, 0, Retention(), commands=commands)
    found = follow_kind(record, present, ClusterFormat(lambda: written))
    assert found.message.endswith(expected) if isinstance(expected, str) else found == expected


def test_no_code_runs_whose_writes_would_be_dropped() -> None:
    """Goal: the partition applies writes by the kind of the call. How: all pairs."""
    for called in TargetKind:
        for present in (kind for kind in TargetKind if kind.may_write_state):
            assert may_run_as(called, present) is (called is present)
