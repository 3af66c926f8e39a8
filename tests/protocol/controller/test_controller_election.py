"""Which admin node is the controller."""

from __future__ import annotations

import pytest

from restate_node.protocol.controller.election import controller_of
from restate_node.types.ids import GenerationalNodeId, Version
from restate_node.types.messages.gossip import NodesByDiskHealth
from restate_node.types.nodes import Node, NodesConfiguration, Role

ADMINS = (2, 3, 4)


@pytest.mark.parametrize(
    ("alive", "sound", "failing", "expected"),
    [
        ({1, 2, 3, 4}, {1, 2, 3, 4}, set(), 2),
        ({1, 3, 4}, {1, 4}, set(), 3),
        ({1, 2, 3, 4}, {1, 3, 4}, {2}, 3),
        ({1, 2, 3, 4}, {1, 4}, {2, 3}, 4),
        ({1, 2}, {1}, {2}, 2),
        ({1}, {1}, set(), None),
        # Nodes of an earlier release report no disk, and go on counting N2 as the controller.
        ({1, 2, 3, 4}, {1, 4}, {2}, 4),
        ({1, 2, 3, 4}, {1}, {2}, 2),
    ],
)
def test_the_first_admin_with_a_usable_disk(
    alive: set[int], sound: set[int], failing: set[int], expected: int | None
) -> None:
    """Goal: there is a controller while an admin node lives. How: a table; N1 is no admin."""
    nodes = NodesConfiguration(Version(0), "c")
    for number in (1, *ADMINS):
        roles = frozenset([Role.ADMIN if number in ADMINS else Role.WORKER])
        node = Node(f"n{number}", GenerationalNodeId(number, 1), "http://n/", roles)
        nodes = nodes.updated(node, None)
    lives = {GenerationalNodeId(number, 1) for number in alive}
    chosen = controller_of(nodes, lives, NodesByDiskHealth(frozenset(sound), frozenset(failing)))
    assert (chosen and chosen.id) == expected
