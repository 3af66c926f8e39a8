"""Lists of nodes on the command line: `1`, `N1`, `N1,N2`, `node-1,node-2`."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from contextlib import suppress

from restate_node.tools.ctl.errors import CtlError, UsageError, parsing
from restate_node.types.ids import PlainNodeId, parse_plain_node_id, plain_text
from restate_node.types.nodes import Node, NodesConfiguration, Role


def parse_node_id(text: str) -> PlainNodeId:
    """Parse an id, where no cluster can resolve a name. Raises UsageError."""
    with parsing("invalid node"):
        return parse_plain_node_id(text)


def parse_node_ids(texts: Iterable[str]) -> tuple[PlainNodeId, ...]:
    """Parse node ids in their order, and drop duplicates. Raises UsageError."""
    parts = [part.strip() for text in texts for part in text.split(",")]
    return tuple(dict.fromkeys(map(parse_node_id, parts)))


def resolve_nodes(texts: Iterable[str], nodes: NodesConfiguration) -> tuple[PlainNodeId, ...]:
    """Resolve comma-separated node ids or names to ids, without duplicates. Raises UsageError."""
    parts = [part.strip() for text in texts for part in text.split(",")]
    return tuple(dict.fromkeys(_resolve(part, nodes) for part in parts))


def resolve_node(text: str, nodes: NodesConfiguration) -> PlainNodeId:
    """Exactly one node. Raises UsageError."""
    found = resolve_nodes([text], nodes)
    if len(found) != 1:
        raise UsageError(f"invalid node '{text}': name one node, such as N1")
    return found[0]


def _resolve(text: str, nodes: NodesConfiguration) -> PlainNodeId:
    node = nodes.by_name(text)
    with suppress(ValueError):
        number = parse_plain_node_id(text)
        if node is not None and node.id != number:
            ids = f"{node.id} or N{node.id} for that one, or else {number} or N{number}"
            raise UsageError(f"{text!r} is an id, and also the name of N{node.id}: write {ids}")
        return number
    if node is None:
        names = ", ".join(one.name for one in nodes.all_nodes())
        raise UsageError(
            f"invalid node {text!r}: it is unknown or removed; the cluster has {names}"
        )
    return node.id


def known_nodes(
    wanted: Sequence[PlainNodeId], configuration: NodesConfiguration
) -> tuple[Node, ...]:
    """The nodes with these ids. Raises CtlError for an unknown id."""
    found: list[Node] = []
    for node_id in wanted:
        node = configuration.node(node_id)
        if node is None:
            nodes = ", ".join(plain_text(entry.id) for entry in configuration.all_nodes())
            raise CtlError(f"{plain_text(node_id)} was not found in the cluster: it has {nodes}")
        found.append(node)
    return tuple(found)


def check_role(nodes: Iterable[Node], role: Role, advice: str = "choose another node") -> None:
    """Raise CtlError if one of the nodes lacks the role."""
    for node in nodes:
        if not node.has_role(role):
            raise CtlError(f"{plain_text(node.id)} does not have the role {role.value}: {advice}")
