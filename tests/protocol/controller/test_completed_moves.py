"""When a partition's next replicas become its current ones."""

from __future__ import annotations

from dataclasses import replace

import pytest

from restate_node.protocol.controller.cluster_view import (
    ClusterView,
    ProcessorReport,
)
from restate_node.protocol.controller.placement import (
    CompleteReconfiguration,
    plan,
)
from restate_node.types.ids import PlainNodeId
from restate_node.types.nodes import WorkerState
from tests.protocol.controller.test_placement import (
    BEHIND,
    FOLLOWER,
    LEADER,
    P0,
    TWO,
    Cluster,
    life,
    one_partition,
)

CAUGHT_UP = {1: LEADER, 2: FOLLOWER, 3: FOLLOWER}


def moving(next_set: tuple[int, ...], statuses: dict[int, ProcessorReport]) -> ClusterView:
    view = one_partition(statuses)
    nodes = tuple(PlainNodeId(n) for n in next_set)
    return replace(view, epochs={P0: view.epochs[P0].reconfigure(TWO, nodes, 1)})


@pytest.mark.parametrize(
    ("view", "reason"),
    [
        (moving((2, 3), {1: LEADER, 3: BEHIND}), None),
        (moving((2, 3), {1: LEADER, 2: FOLLOWER, 3: FOLLOWER}), "[N2, N3] have caught up"),
        # The node that stays does not make up for a new one that cannot start.
        (moving((2, 3), {1: LEADER, 2: FOLLOWER, 3: BEHIND}), None),
        # The last report of a dead node does not count.
        (
            replace(moving((3,), {1: LEADER, 3: FOLLOWER}), alive=frozenset((life(1), life(2)))),
            None,
        ),
        # A second move of the leader would abort the steps of its predecessor.
        (replace(moving((2, 3), CAUGHT_UP), handovers=frozenset([P0])), None),
        (moving((2, 3), CAUGHT_UP | {2: LEADER}), None),
        (replace(moving((1, 3), CAUGHT_UP), handovers=frozenset([P0])), "have caught up"),
        (moving((), {1: LEADER}), "is empty"),
        (
            replace(
                moving((3,), {3: BEHIND}),
                nodes=Cluster(states={1: WorkerState.DISABLED, 2: WorkerState.DISABLED}).nodes(),
            ),
            "every current replica is disabled",
        ),
    ],
)
def test_when_a_move_is_complete(view: ClusterView, reason: str | None) -> None:
    """Goal: the three ways to complete, and waiting otherwise. How: table."""
    completions = [d for d in plan(view) if isinstance(d, CompleteReconfiguration)]
    assert [reason in d.reason for d in completions if reason] == ([True] if reason else [])
    assert bool(completions) == (reason is not None)
