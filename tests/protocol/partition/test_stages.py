"""The table of stages agrees with SQL, and leaves no invocation stuck."""

from __future__ import annotations

from restate_node.protocol.partition.invocations.stages import STAGES, Phase, Stage
from restate_node.types import introspection


def test_each_stage_and_phase_has_a_row() -> None:
    """Goal: a new one cannot be forgotten. How: compare with the enumerations."""
    assert set(STAGES) == set(Stage)
    assert {phase for facts in STAGES.values() for phase in facts.phases} == set(Phase)


def test_each_stage_can_end_and_none_follows_the_end() -> None:
    """Goal: an operator can kill every invocation, once. How: read the successors."""
    assert [stage for stage in Stage if Stage.COMPLETED not in STAGES[stage].successors] == [
        Stage.COMPLETED
    ]
    assert STAGES[Stage.COMPLETED].successors == ()


def test_queries_know_all_statuses() -> None:
    """Goal: a filter on the status leaves out no stage. How: compare with the SQL tables."""
    known = introspection.STATUSES
    shown = {status for facts in STAGES.values() for status in facts.statuses}
    assert shown == set(known[introspection.SYS_INVOCATION.name])
    stored = {facts.text for facts in STAGES.values()}
    assert stored == set(known[introspection.SYS_INVOCATION_STATUS.name])
