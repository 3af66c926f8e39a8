"""The steps of a retirement, and its refusals."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest

from restate_node.protocol.controller.retirement import Retirement, RetirementStep
from restate_node.types.ids import PartitionId, PlainNodeId, Version
from restate_node.types.log.replication import ReplicationProperty
from restate_node.types.nodes import MetadataServerState, Role, StorageState, WorkerState
from restate_node.types.partitions import EpochMetadata, PartitionTable, PlacementPolicy
from tests.protocol.log.test_rereplication import log_servers, logs_of

TWO = ReplicationProperty.of_nodes(2)
PLACED = EpochMetadata(Version(1)).set_initial_current(TWO, (PlainNodeId(1), PlainNodeId(2)), 1)
STANDBY = {"metadata_server_state": MetadataServerState.STANDBY}
DRAINING = {"worker_state": WorkerState.DRAINING}


def of_first(
    *,
    dead: tuple[int, ...] = (),
    third: dict[str, Any] | None = None,
    others: dict[str, Any] | None = None,
    **changes: Any,
) -> Retirement:
    """N1 leaves three nodes with all roles and two copies."""
    whole = {
        "roles": frozenset(Role),
        "worker_state": WorkerState.ACTIVE,
        "metadata_server_state": MetadataServerState.MEMBER,
    }
    nodes = log_servers("www").edited((1, 2, 3), lambda node: replace(node, **whole))
    nodes = nodes.edited((2, 3), lambda node: replace(node, **(others or {})))
    nodes = nodes.edited((3,), lambda node: replace(node, **(third or {})))
    logs, table = logs_of("123", 2, 2, ended=False), PartitionTable.equal_ranges(1, TWO)
    epochs = {PartitionId(0): PLACED}
    retirement = Retirement(nodes.node(1), nodes, logs, table, epochs, frozenset(dead))
    return replace(retirement, **changes)


def test_the_steps_are_in_a_safe_order() -> None:
    """Goal: data moves before the vote goes. How: the steps before and after the first one."""
    retirement = replace(of_first(), kept={1: 3})
    assert list(retirement.remaining()) == [
        step for step in RetirementStep if step is not RetirementStep.LEADERS
    ]
    drained = replace(retirement, node=retirement.drained())
    assert next(iter(drained.remaining())) is RetirementStep.REPLICAS


@pytest.mark.parametrize(
    ("nodeset", "dead", "state"),
    [
        ("123", (1,), StorageState.READ_ONLY),
        ("12", (), StorageState.READ_ONLY),
        ("12", (1,), StorageState.DATA_LOSS),
    ],
)
def test_only_a_dead_node_that_blocks_a_log_counts_as_lost(
    nodeset: str, dead: tuple[int, ...], state: StorageState
) -> None:
    """Goal: a node stays able to start wherever that is possible. How: a table."""
    retirement = of_first(dead=dead, logs=logs_of(nodeset, 2, 2, ended=False))
    assert retirement.drained().storage_state is state


FROZEN = {PartitionId(0): PLACED.with_placement_policy(PlacementPolicy("why"))}
REFUSALS = [
    (of_first(), None),
    (of_first(dead=(1,)), None),
    (of_first(logs=logs_of("1", 1, 2)), None),
    (of_first(dead=(3,)), "too few living log servers"),
    (of_first(third={"storage_state": StorageState.READ_ONLY}), "too few living log servers"),
    (of_first(third=DRAINING), "too few living nodes with the worker role"),
    (of_first(third=STANDBY), "too few living voters"),
    (of_first(others={"roles": frozenset(Role) - {Role.ADMIN}}), "the role admin"),
    (of_first(epochs=FROZEN), "placement unfreeze 0"),
    (of_first(dead=(1,), logs=logs_of("12", 1, 2)), "may exist only on log servers that are down"),
]


@pytest.mark.parametrize(("retirement", "text"), REFUSALS, ids=[str(row[1]) for row in REFUSALS])
def test_refusals(retirement: Retirement, text: str | None) -> None:
    """Goal: all that must remain is checked before the first step. How: a table."""
    refusal = retirement.refusal()
    assert refusal is None if text is None else text in refusal


def test_nodes_that_retire_together_do_not_count_on_each_other() -> None:
    """Goal: a command is refused before its first step. How: two of three, with two copies."""
    leaving = of_first(together=frozenset({2})).with_members()
    assert [one.node.id for one in leaving] == [2, 1]
    assert all("too few living log servers" in one.refusal() for one in leaving)
    assert of_first().refusal() is None


def test_nodes_that_retire_together_are_drained_at_once() -> None:
    """Goal: no log moves to a node that is about to leave, but only one node at a time counts as
    lost. How: two nodes that run, and then two dead ones that a log needs.
    """
    both = {"together": frozenset({2})}
    drained = of_first(**both).all_drained()
    assert [drained[node].storage_state for node in (1, 2)] == [StorageState.READ_ONLY] * 2
    blocked = of_first(dead=(1, 2), logs=logs_of("12", 2, 2, ended=False), **both)
    assert list(blocked.all_drained()) == [1]
