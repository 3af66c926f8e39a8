"""Stops a node that has taken its name from its data (`stored_name`), if it may be a clone.

A copy of a machine has another host name, too. In a cluster with other hosts it would replace the
original, and vote a second time. So `node.start.order` calls this before the metadata server runs.
"""

from __future__ import annotations

from restate_node.node.context import NodeContext
from restate_node.node.start.join import BootError
from restate_node.protocol.addresses import of_other_hosts
from restate_node.roles.metadata_server.recovery import replayed
from restate_node.roles.metadata_server.storage import DIRECTORY, RaftStorage
from restate_node.runtime.full_disk import when_there_is_space
from restate_node.runtime.ports import Disk
from restate_node.types.nodes import NodesConfiguration
from restate_node.wire.metadata_keys import NODES_CONFIGURATION_KEY
from restate_node.wire.nodes import decode_nodes_configuration


async def refuse_clone(node: NodeContext) -> None:
    """Raise BootError if this node may be a clone. Also raises StoreError, CorruptMetadata."""
    if await _has_other_hosts(node):
        name = node.options.node_name
        raise BootError(
            f"{node.options.base_dir} has the data of node '{name}', but this host has another "
            f'name, and the cluster has other hosts: set node-name = "{name}" if this is that '
            "node, or a new node-name if this machine is a clone"
        )


async def _has_other_hosts(node: NodeContext) -> bool:
    stored = await _stored_nodes(node.ports.disk)
    if stored is None or of_other_hosts(stored, node.options.node_name):
        return True
    # The data of a single node knows no other host, but its clone may be told to join it.
    if node.belongs_to_cluster():
        await node.forming.poll()
    seeds = node.options.metadata_client.addresses
    return bool(node.forming.contact) or any([await _is_other_host(node, seed) for seed in seeds])


async def _is_other_host(node: NodeContext, address: str) -> bool:
    """Whether the address leads to another host.

    This is tested by connecting, because behind NAT, as with a container's published port, a remote
    address can lead to this node.
    """
    if not await node.reachability.remote_routes([address]):
        return False
    return await node.forming.why_not_at(address, node.forming.process) is not None


async def _stored_nodes(disk: Disk) -> NodesConfiguration | None:
    """The newest nodes configuration on this disk. None if other nodes keep the metadata."""
    if not disk.exists(DIRECTORY):
        return None
    storage = await when_there_is_space(lambda: RaftStorage.open(disk))
    try:
        value = replayed(storage.load().raft).get(NODES_CONFIGURATION_KEY)
    finally:
        await storage.close()
    return None if value is None else decode_nodes_configuration(value.data)
