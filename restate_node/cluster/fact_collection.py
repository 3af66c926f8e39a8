"""Asks all nodes at once for their diagnostic facts. It needs no leader and no metadata server.

A node before format 3 does not know the question. It is asked for the state of its processors and
of its metadata server instead, so that a diagnosis can pace a rolling upgrade.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable
from typing import Final

from restate_node.fabric.fabric import Fabric
from restate_node.protocol.diagnosis.documents import replica_of, vote_of
from restate_node.types.data_format import Feature, format_of
from restate_node.types.diagnosis.facts import DiskFacts, GetFacts, NodeFacts, UnresponsiveNode
from restate_node.types.messages.fabric import NodeDown, RpcFailure
from restate_node.types.messages.metadata import MetadataServerStatus, MetadataServerStatusRequest
from restate_node.types.messages.processors import GetNodeState, NodeState
from restate_node.types.nodes import Node, Role

TIMEOUT_S: Final = 1.25
DETAILS_TIMEOUT_S: Final = 5.0


async def ask_nodes(
    fabric: Fabric, nodes: Iterable[Node], request: GetFacts
) -> list[NodeFacts | UnresponsiveNode]:
    """Ask each node for its diagnostic facts. Cancellation-safe.

    A node that does not answer is returned as an `UnresponsiveNode`.
    """
    return await asyncio.gather(*(_ask(fabric, node, request) for node in nodes))


async def _ask(fabric: Fabric, node: Node, request: GetFacts) -> NodeFacts | UnresponsiveNode:
    timeout_s = DETAILS_TIMEOUT_S if request.with_details else TIMEOUT_S
    try:
        async with asyncio.timeout(timeout_s):
            if format_of(node.binary_version) < Feature.FACTS.since:
                return await _ask_earlier_release(fabric, node)
            return await fabric.call(node.id, request, NodeFacts, timeout_s=2 * timeout_s)
    except TimeoutError:
        return UnresponsiveNode(node.name, f"no answer within {timeout_s:g} s")
    except NodeDown:
        return UnresponsiveNode(node.name, "connection refused", is_refused=True)
    except RpcFailure as failure:
        return UnresponsiveNode(node.name, failure.message)


async def _ask_earlier_release(fabric: Fabric, node: Node) -> NodeFacts:
    state = await fabric.call(node.id, GetNodeState(), NodeState, timeout_s=TIMEOUT_S)
    vote = None
    if node.has_role(Role.METADATA_SERVER):
        request = MetadataServerStatusRequest()
        status = await fabric.call(node.id, request, MetadataServerStatus, timeout_s=TIMEOUT_S)
        vote = vote_of(node.id, status)
    return NodeFacts(
        node.name,
        uptime_ms=state.uptime_s * 1000,
        disk=DiskFacts(is_full=state.disk_is_full),
        vote=vote,
        replicas=tuple(map(replica_of, state.processors)),
    )
