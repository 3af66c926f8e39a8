"""How a log server may start: the table of the module, row by row."""

from __future__ import annotations

import pytest

from restate_node.protocol.log.startup_check import (
    AwaitRepair,
    ProvisionStorage,
    RefuseStart,
    ReportDataLoss,
    StartDecision,
    StartNormally,
    data_loss_text,
    decide_start,
    may_await_repair,
)
from restate_node.types.ids import GenerationalNodeId, PlainNodeId, Version
from restate_node.types.log.storage_marker import StorageMarker, decode_marker, encode_marker
from restate_node.types.nodes import Node, NodesConfiguration, Role, StorageState

ME = PlainNodeId(4)
MINE = StorageMarker(ME, "2025-01-01T00:00:00Z")
THEIRS = StorageMarker(PlainNodeId(5), "2025-01-01T00:00:00Z")


@pytest.mark.parametrize("state", list(StorageState))
def test_the_marker_of_another_node_is_always_refused(state: StorageState) -> None:
    """Goal: in every storage state a foreign disk is refused, and named."""
    decision = decide_start(ME, "n", state, THEIRS)
    assert isinstance(decision, RefuseStart)
    assert "belongs to N5" in decision.error


@pytest.mark.parametrize(
    ("state", "without", "with_marker"),
    [
        (StorageState.PROVISIONING, ProvisionStorage(True), ProvisionStorage(False)),
        (StorageState.READ_WRITE, ReportDataLoss(data_loss_text(ME)), StartNormally()),
        (StorageState.READ_ONLY, ReportDataLoss(data_loss_text(ME)), StartNormally()),
        (StorageState.GONE, StartNormally(), StartNormally()),
        (StorageState.DISABLED, StartNormally(), StartNormally()),
        (
            StorageState.DATA_LOSS,
            RefuseStart(data_loss_text(ME)),
            RefuseStart(data_loss_text(ME)),
        ),
    ],
)
def test_the_table(state: StorageState, without: StartDecision, with_marker: StartDecision) -> None:
    """Goal: without a marker, and with the own one, per storage state."""
    assert decide_start(ME, "n", state, None) == without
    assert decide_start(ME, "n", state, MINE) == with_marker


@pytest.mark.parametrize("state", list(StorageState))
def test_who_wants_a_repair_gets_one_for_lost_data_only(state: StorageState) -> None:
    """Goal: the option changes what becomes of lost data, and nothing else. How: every state."""
    for marker in (None, MINE, THEIRS):
        without = decide_start(ME, "n", state, marker)
        decision = decide_start(ME, "n", state, marker, repairable=True)
        if isinstance(without, ReportDataLoss):
            assert decision == ReportDataLoss(None)
        elif without == RefuseStart(data_loss_text(ME)):
            assert decision == AwaitRepair()
        else:
            assert decision == without


def test_markers_survive_their_encoding_and_garbage_is_refused() -> None:
    """Goal: round trip, and ValueError for anything else."""
    assert decode_marker(encode_marker(MINE)) == MINE
    for raw in (b"", b"{}", b'{"id": "x"}', b"\xff\xfe"):
        with pytest.raises(ValueError, match="storage marker"):
            decode_marker(raw)


@pytest.mark.parametrize(
    ("names", "has_moved", "waits"),
    [
        ("a b", False, True),
        ("a b", True, False),
        ("a", False, False),
        ("a a/member-2", False, False),
        ("a/member-2 a b", True, True),
    ],
)
def test_who_waits_for_a_repair(names: str, has_moved: bool, waits: bool) -> None:
    """Goal: only a node at its own address, beside another host. How: the first one is empty."""
    nodes = [
        Node(name, GenerationalNodeId(PlainNodeId(number), 1), "", frozenset({Role.LOG_SERVER}))
        for number, name in enumerate(names.split(), start=1)
    ]
    cluster = NodesConfiguration(Version(1), "test", {node.id: node for node in nodes})
    assert may_await_repair(nodes[0], cluster, has_moved=has_moved) is waits
