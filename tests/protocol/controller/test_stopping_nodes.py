"""Leaders leave a node that stops, if another replica can lead at once."""

from __future__ import annotations

from dataclasses import replace

import pytest

from restate_node.protocol.controller.leaders import AppointLeader, appointments
from tests.protocol.controller.test_placement import BEHIND, FOLLOWER, LEADER, ON_2, one_partition


@pytest.mark.parametrize(
    ("view", "stopping", "moves"),
    [
        (one_partition({1: LEADER, 2: FOLLOWER}), {1}, True),
        (one_partition({1: LEADER, 2: BEHIND}), {1}, False),
        (one_partition({1: LEADER, 2: FOLLOWER}), {1, 2}, False),
        (one_partition({1: LEADER, 2: FOLLOWER}, ON_2), {2}, False),
    ],
)
def test_the_leader_of_a_stopping_node(view, stopping, moves):
    """Goal: no leader moves to a node that stops or lags, not even for a pin. How: a table."""
    expected = [AppointLeader(0, 2, "N1 is stopping")] if moves else []
    assert appointments(replace(view, stopping=frozenset(stopping))) == expected
