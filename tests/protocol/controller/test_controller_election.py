"""Which admin node is the controller."""

from __future__ import annotations

from dataclasses import replace

import pytest

from restate_node.protocol.controller.election import MinorityGuard, controller_of
from restate_node.types.ids import GenerationalNodeId, Version
from restate_node.types.messages.gossip import NodeLiveness, NodesByDiskHealth
from restate_node.types.nodes import MetadataServerState, Node, NodesConfiguration, Role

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


STATES = {
    "a": NodeLiveness.ALIVE,
    "q": NodeLiveness.ALIVE,
    "f": NodeLiveness.FAILING_OVER,
    "s": NodeLiveness.SUSPECT,
    "d": NodeLiveness.DEAD,
}


@pytest.mark.parametrize(
    ("voters", "views", "expected"),
    [
        pytest.param(3, "aaa aad aas afd", "....", id="a majority"),
        pytest.param(3, "add ass aas aaa", "xxx.", id="cut off, and both peers return"),
        pytest.param(3, "add aas aas", "xx.", id="a straggler delays it only briefly"),
        pytest.param(3, "aqq adq", ".x", id="the second peer is about to count as dead"),
        pytest.param(2, "aa ad", ".x", id="half"),
        pytest.param(1, "add fdd daa", "..x", id="a single voter"),
    ],
)
def test_a_controller_without_a_majority_abstains(voters: int, views: str, expected: str) -> None:
    """Goal: it deposes no sound leader. How: a view each second; `q` is alive, but long quiet."""
    nodes, guard, seen = NodesConfiguration(Version(0), "c"), MinorityGuard(), ""
    for number in range(1, voters + 1):
        node = Node(f"n{number}", GenerationalNodeId(number, 1), "http://n/", frozenset(Role))
        nodes = nodes.updated(replace(node, metadata_server_state=MetadataServerState.MEMBER), None)
    for second, view in enumerate(views.split()):
        states = {number: STATES[sign] for number, sign in enumerate(view, start=1)}
        silent_ms = {number: 2_900 * (sign == "q") for number, sign in enumerate(view, start=1)}
        seen += ".x"[guard.must_abstain(nodes, states, silent_ms.__getitem__, second)]
    assert seen == expected
