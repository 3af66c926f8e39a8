"""The role `metadata-server`: one server of the Raft metadata store.

It starts before the node joins its cluster, because the first node provisions the cluster on it.
"""

from __future__ import annotations

from restate_node.node.core import NodeCore
from restate_node.node.hosted_roles.role import HostedRole
from restate_node.roles.metadata_server.service import MetadataServer


class MetadataServerRole(HostedRole):
    """Owns the metadata server of a node."""

    def __init__(self, node: NodeCore) -> None:
        super().__init__(node)
        self.server = MetadataServer(
            str(node.options.node_name),
            node.address.pinned,
            node.ports.disk,
            node.fabric,
            node.cache,
            node.options.metadata_server,
            node.ports.clock,
            node.ports.stream(),
            node.tasks,
            knows_cluster=node.has_joined_before,
            generations=node.generations,
            meters=node.ports.meters,
        )

    async def start(self) -> None:
        await self.server.start()

    async def hand_over(self) -> None:
        await self.server.hand_over()

    async def stop(self) -> None:
        await self.server.close()
