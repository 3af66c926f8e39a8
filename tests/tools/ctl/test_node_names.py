"""Nodes by id or by name."""

import pytest

from restate_node.tools.ctl.errors import UsageError
from restate_node.tools.ctl.node_lists import resolve_nodes
from restate_node.types.ids import GenerationalNodeId
from restate_node.types.nodes import Node, NodesConfiguration

NAMES = {1: "n1", 2: "restate-0", 4: "n5", 5: "n4"}
NODES = NodesConfiguration(
    1, "c", {n: Node(name, GenerationalNodeId(n, 1), "", frozenset()) for n, name in NAMES.items()}
)


def test_ids_and_names_mix() -> None:
    """Goal: each node once, in order. How: all spellings."""
    assert resolve_nodes(["restate-0, N4", "n1", "2", "5"], NODES) == (2, 4, 1, 5)


@pytest.mark.parametrize(("text", "error"), [("n4", "also the name of N5"), ("x", "unknown")])
def test_no_node_is_guessed(text: str, error: str) -> None:
    """Goal: the wrong node is never retired. How: a name that reads as the id of another."""
    with pytest.raises(UsageError, match=error):
        resolve_nodes([text], NODES)
