"""What `doctor --wait` answers to the question whether a node may stop now."""

from __future__ import annotations

import pytest

from restate_node.protocol.diagnosis.catalog import OF_APPLICATIONS
from restate_node.protocol.diagnosis.evaluation import judge
from restate_node.types.diagnosis import facts as f
from restate_node.types.diagnosis.findings import HealthStatus
from restate_node.types.nodes import MetadataServerState, StorageState
from tests.protocol.diagnosis.test_evaluation import (
    ALL,
    TABLE,
    changed,
    layout,
    member,
    node,
    replica,
    silent,
)

READ_ONLY = member(1, storage_state=StorageState.READ_ONLY)
NO_VOTE = [
    member(3, metadata_server_state=MetadataServerState.STANDBY),
    *(node(n, vote=f.VoteFacts(n < 3, n == 1, (1, 2), 4)) for n in ALL),
]
ONE_COPY = layout(
    log_replication="{node: 1}",
    open_segments=tuple(f.ReplicationGroup(ALL, "{node: 1}", (n - 1,), n) for n in ALL),
)


@pytest.mark.parametrize(
    ("changes", "undo"),
    [
        ([READ_ONLY], "nodes set-storage-state --node N1 --storage-state read-write"),
        (NO_VOTE, "metadata-server add-node N3"),
        ([node(1, frozen_leaders={1: 2, 2: 3})], "partitions leadership unfreeze 1 2"),
    ],
)
def test_lost_redundancy_holds_the_gate(changes, undo: str) -> None:
    """Goal: the finding has the undo. How: three operator commands that weaken three nodes."""
    diagnosis = judge(changed(changes), before_stop=True)
    assert diagnosis.verdict is HealthStatus.WARNING
    assert diagnosis.findings[0].remedy.command == f"restatectl {undo}"


def test_one_copy_promises_nothing() -> None:
    """Goal: a drain does not hold the gate then, and a note says how to get two copies."""
    diagnosis = judge(changed([ONE_COPY, READ_ONLY, *NO_VOTE]), before_stop=True)
    assert diagnosis.verdict is HealthStatus.HEALTHY
    assert diagnosis.findings[0].remedy.command == "restatectl config set --replication 2"


def test_a_stop_beside_a_drained_server_offers_the_undo() -> None:
    """Goal: not fewer copies. How: one of three log servers is read-only, and another is down."""
    moved = layout(open_segments=(f.ReplicationGroup((2, 3), "{node: 2}", (0, 1, 2), 2),))
    findings = judge(changed([READ_ONLY, moved, silent(3)])).findings
    commands = [one.remedy.command for one in findings]
    assert "restatectl nodes set-storage-state --node N1 --storage-state read-write" in commands


def test_a_frozen_leader_that_is_down_is_named() -> None:
    """Goal: the operator learns why no replica takes over. How: N3 led partition 2."""
    findings = judge(changed([node(1, frozen_leaders={2: 3}), silent(3)])).findings
    (frozen,) = (one for one in findings if one.code == "leader-frozen")
    assert frozen.severity == "error" and "frozen on N3 (n3)" in frozen.summary


def test_applications_do_not_hold_the_gate() -> None:
    """Goal: their findings are printed as notes, and no others change. How: each row."""
    for changes, expected, _ in TABLE:
        facts = changed(changes)
        usual = {(one.code, one.severity) for one in judge(facts).findings}
        gate = {(one.code, one.severity) for one in judge(facts, before_stop=True).findings}
        wanted = {(code, "note" if code in OF_APPLICATIONS else level) for code, level in usual}
        assert gate == wanted, expected


def test_two_lost_disks_lead_to_a_restore_or_a_forced_seal() -> None:
    """Goal: the advice has the LSNs. How: N1 remains, with partitions 0 and 2."""
    lost = [member(n, storage_state=StorageState.DATA_LOSS) for n in (2, 3)]
    ahead = replica(1, 2, progress=f.ReplicaPosition(41, 50))
    findings = judge(changed([*lost, ahead, silent(2, 3)])).findings
    (found,) = (one for one in findings if one.code == "records-lost")
    assert "restatectl restore" in found.remedy.action
    assert found.remedy.command == "restatectl logs forced-seal 0 10"
    assert any("log 0 at 10, log 2 at 42" in line for line in found.evidence)
