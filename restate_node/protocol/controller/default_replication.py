"""Decides the replication of a cluster whose operator has chosen none.

Such a cluster starts with one copy. Two copies need three hosts, so that one of them may fail
without stopping the logs. The replication is never lowered: a host that is down may return.

Driven by the controller of the admin role.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Final

from restate_node.protocol.controller.cluster_view import ClusterView
from restate_node.types.cluster.cluster_configuration import ClusterConfiguration
from restate_node.types.log.replication import ReplicationProperty
from restate_node.types.nodes import Role, StorageState, by_host

ONE_COPY: Final = ReplicationProperty.of_nodes(1)
TWO_COPIES: Final = ReplicationProperty.of_nodes(2)
HOSTS_MIN: Final = 3


def raised(current: ClusterConfiguration, view: ClusterView) -> ClusterConfiguration:
    """The configuration with as many copies as the living hosts should keep."""
    if not current.has_default_replication:
        return current
    servers = (
        node
        for node in view.nodes.with_role(Role.LOG_SERVER)
        if node.storage_state is StorageState.READ_WRITE and node.current_generation in view.alive
    )
    if len(by_host(servers)) < HOSTS_MIN:
        return current
    workers = by_host(node for node in view.workers() if node.current_generation in view.alive)
    return replace(
        current,
        partition_replication=TWO_COPIES if len(workers) > 1 else current.partition_replication,
        provider=replace(current.provider, replication=TWO_COPIES),
    )
