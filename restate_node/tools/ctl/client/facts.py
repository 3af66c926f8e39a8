"""Collects the facts of a cluster for a diagnosis. It records silent nodes, and never raises.

the given addresses ─▶ each asks all nodes        works wherever the operator is
nodes still missing ─▶ asked directly             tells a node that is cut off from a dead one
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable
from contextlib import suppress
from typing import Final

import msgspec

from restate_node.protocol.diagnosis.documents import joined
from restate_node.tools.ctl.client.connection import ClusterClient
from restate_node.tools.ctl.client.node_client import NodeClient
from restate_node.tools.ctl.errors import CallFailed, CtlError
from restate_node.types.diagnosis.facts import ClusterFacts, UnresponsiveNode
from restate_node.types.nodes import Node
from restate_node.wire.pb.diagnosis_pb2 import CollectFactsRequest
from restate_node.wire.pb.methods import DiagnosisSvc

FIRST_TIMEOUT_S: Final = 2.5
DIRECT_TIMEOUT_S: Final = 1.0
DETAILS_TIMEOUT_S: Final = 10.0
UNSUPPORTED: Final = "it is not the port for nodes (5122 by default), or it is Restate's server"


async def collect_facts(cluster: ClusterClient, *, with_details: bool = False) -> ClusterFacts:
    """Collect the facts as one document. Without details, that takes at most the two timeouts."""
    cluster.forgive()
    request = CollectFactsRequest(with_details=with_details)
    given = {str(address): cluster.node_client(address) for address in cluster.addresses}
    facts = await _ask_each(cluster, given, request, FIRST_TIMEOUT_S)
    if cluster.single:
        return facts
    answered = {node.name for node in facts.nodes}
    missing = [m for m in facts.layout.members if m.name not in answered] if facts.layout else []
    request.only_own = True
    direct = await _ask_each(cluster, _node_clients(cluster, missing), request, DIRECT_TIMEOUT_S)
    return joined([facts, _of_the_same_cluster(direct, facts)])


def _node_clients(cluster: ClusterClient, nodes: Iterable[Node]) -> dict[str, NodeClient]:
    node_clients: dict[str, NodeClient] = {}
    for node in nodes:
        with suppress(CtlError):  # An address that only its peers can use.
            node_clients[node.name] = cluster.client_for(node)
    return node_clients


def _of_the_same_cluster(direct: ClusterFacts, first: ClusterFacts) -> ClusterFacts:
    """Choose the facts from asking nodes directly, unless they describe another cluster.

    An advertised address may lead to another cluster. Then `first` is returned.
    """
    is_other = direct.layout and first.layout and direct.layout.identity != first.layout.identity
    return first if is_other else direct


async def _ask_each(
    cluster: ClusterClient,
    node_clients: dict[str, NodeClient],
    request: CollectFactsRequest,
    timeout_s: float,
) -> ClusterFacts:
    timeout_s = DETAILS_TIMEOUT_S if request.with_details else timeout_s
    answers = await asyncio.gather(
        *(
            _ask(cluster, name, node_client, request, timeout_s)
            for name, node_client in node_clients.items()
        )
    )
    silences = tuple(answer for answer in answers if isinstance(answer, UnresponsiveNode))
    own = ClusterFacts(silences=silences)
    return joined([*(answer for answer in answers if isinstance(answer, ClusterFacts)), own])


async def _ask(
    cluster: ClusterClient,
    name: str,
    node_client: NodeClient,
    request: CollectFactsRequest,
    timeout_s: float,
) -> ClusterFacts | UnresponsiveNode:
    try:
        async with asyncio.timeout(timeout_s):
            answer = await cluster.call(node_client, DiagnosisSvc.CollectFacts, request)
        return msgspec.json.decode(answer.document, type=ClusterFacts)
    except TimeoutError:
        return UnresponsiveNode(name, f"no answer within {timeout_s:g} s")
    except CallFailed as failure:
        reason = UNSUPPORTED if failure.status == "UNIMPLEMENTED" else failure.reason
        return UnresponsiveNode(name, reason.removeprefix("unavailable: "), failure.refused)
    except msgspec.MsgspecError as error:
        return UnresponsiveNode(name, f"its facts cannot be read ({error}): use a newer restatectl")
