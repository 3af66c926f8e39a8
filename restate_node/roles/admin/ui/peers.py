"""The addresses of the other admin nodes. A page continues at one of them when its node dies.

The metadata has only fabric addresses. So this node reads `admin.advertised-address` from the table
`config` of each peer, once for each generation of that peer.
"""

from __future__ import annotations

import asyncio
from typing import Final

from restate_node.roles.admin.sql.cluster_catalog import ClusterContext
from restate_node.types.cluster_tables import CONFIG
from restate_node.types.ids import GenerationalNodeId
from restate_node.types.messages.fabric import RpcFailure
from restate_node.types.messages.node_rows import NodeRows, ReadNodeRows
from restate_node.types.nodes import Role

TIMEOUT_S: Final = 0.5
"""The timeout for asking a peer. It is short, because a browser waits for the answer."""


class AdminPeers:
    """Finds the admin addresses of the other admin nodes."""

    def __init__(self, own_name: str, cluster: ClusterContext) -> None:
        self._own_name = own_name
        self._cluster = cluster
        self._asked: dict[str, GenerationalNodeId] = {}
        self._addresses: dict[str, str] = {}

    async def addresses(self) -> dict[str, str]:
        """The addresses by node name. A peer that has never reported one is left out."""
        admins = self._cluster.metadata.nodes.value.with_role(Role.ADMIN)
        peers = {n.name: n.current_generation for n in admins if n.name != self._own_name}
        new = self._cluster.liveness.alive.value.difference(self._asked.values())
        await asyncio.gather(
            *(self._ask(name, peers[name]) for name in peers if peers[name] in new)
        )
        return {name: self._addresses[name] for name in peers if name in self._addresses}

    async def _ask(self, name: str, node: GenerationalNodeId) -> None:
        request = ReadNodeRows(CONFIG.name)
        try:
            answer = await self._cluster.fabric.call(node, request, NodeRows, timeout_s=TIMEOUT_S)
        except RpcFailure:
            return  # The next request of a page asks again.
        self._asked[name] = node
        for key, value in CONFIG.narrowed(answer.rows, ("key", "value")):
            if key == "admin.advertised-address":
                self._addresses[name] = value
