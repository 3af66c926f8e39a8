"""The parts that a node has once it has started. `node.start.order` builds them."""

from __future__ import annotations

from dataclasses import dataclass

from restate_node.cluster.isolation_monitor import IsolationMonitor
from restate_node.cluster.membership import Membership
from restate_node.cluster.partition_client import PartitionClient
from restate_node.node.cluster_access import (
    LogClient,
)
from restate_node.node.health.disk_monitor import DiskMonitor
from restate_node.node.hosted_roles.admin import AdminRole
from restate_node.node.hosted_roles.log_server import LogServerRole
from restate_node.node.hosted_roles.worker import WorkerRole


@dataclass(frozen=True, slots=True)
class NodeParts:
    """The running parts of a node. A role is None if the node does not host it."""

    membership: Membership
    calls: PartitionClient
    isolation: IsolationMonitor
    disk: DiskMonitor
    log: LogClient
    log_server: LogServerRole | None
    worker: WorkerRole | None
    admin: AdminRole | None
