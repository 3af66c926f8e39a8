"""Puts a cluster on hold, or releases it.

It writes the nodes configuration once, and then waits until each worker node has that version. A
worker node obeys in the same turn of its event loop in which it gets the version.
"""

from __future__ import annotations

import asyncio
from typing import Final

from google.protobuf.empty_pb2 import Empty

from restate_node.protocol.importing.admission import release_refusal
from restate_node.tools.ctl.client.connection import ClusterClient
from restate_node.tools.ctl.command import Session
from restate_node.tools.ctl.edits.compare_and_swap import IMPORT, NODES, edit, read
from restate_node.tools.ctl.errors import CtlError
from restate_node.tools.ctl.output.render import Json, Report
from restate_node.tools.ctl.output.times import iso8601
from restate_node.types.ids import PlainNodeId, nodes_text
from restate_node.types.nodes import NodesConfiguration, Role
from restate_node.wire.pb.methods import NodeCtlSvc

POLL_S: Final = 0.1
POLLS_MAX: Final = 50
ANSWER_MS_MAX: Final = 2000

_TEXTS: Final = {
    (True, True): "The cluster is on hold: no handler runs until `restatectl release`.",
    (True, False): "The cluster is on hold already: `restatectl release` ends that.",
    (False, True): "The cluster is released: handlers run again.",
    (False, False): "The cluster is not on hold.",
}
"""The messages, by whether the cluster is on hold now, and whether the command has changed that."""


async def set_hold(session: Session, *, is_held: bool) -> Report:
    """Put the cluster on hold, or release it. Safe to repeat. Raises CtlError."""
    nodes = await session.cluster.nodes_configuration()
    progress = None if is_held else await read(session.cluster, IMPORT)

    def change(present: NodesConfiguration | None) -> NodesConfiguration | None:
        nonlocal nodes
        nodes = present or nodes
        if is_held == (nodes.held_since_ms is not None):
            return None
        if refusal := release_refusal(progress, nodes.held_since_ms):
            raise CtlError(refusal)
        nodes = nodes.held(session.times.now_ms if is_held else None)
        return nodes

    has_changed = await edit(session.cluster, NODES, change)
    unconfirmed = await _unconfirmed(session.cluster, nodes)
    lines = [_TEXTS[is_held, has_changed]]
    if unconfirmed:
        lines.append(
            f"Not confirmed by {nodes_text(unconfirmed)}: a node obeys as soon as it reaches the "
            "cluster."
        )
    document: Json = {
        "on_hold": is_held,
        "since": None if nodes.held_since_ms is None else iso8601(nodes.held_since_ms),
        "changed": has_changed,
        "unconfirmed": list(unconfirmed),
    }
    return Report(document, tuple(lines))


async def _unconfirmed(cluster: ClusterClient, nodes: NodesConfiguration) -> list[PlainNodeId]:
    """The workers that do not answer, or do not get this version within a few seconds."""
    behind, silent = nodes.with_role(Role.WORKER), set[PlainNodeId]()
    for _ in range(POLLS_MAX):
        idents = await cluster.ask_nodes(behind, NodeCtlSvc.GetIdent, Empty(), ANSWER_MS_MAX)
        versions = {
            node: ident.nodes_config_version
            for node, ident in idents.items()
            if not isinstance(ident, CtlError)
        }
        silent |= idents.keys() - versions.keys()
        behind = [n for n in behind if versions.get(n.id, nodes.version) < nodes.version]
        if not behind:
            break
        await asyncio.sleep(POLL_S)
    return sorted(silent.union(node.id for node in behind))
