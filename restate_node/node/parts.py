"""What a node has once it has started. Only a role that the node does not have is None.

`node.start.order` and `node.start_roles` build these values.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING

from restate_node.bifrost.auto_reconfiguration import AutoReconfigurer
from restate_node.bifrost.log import Bifrost
from restate_node.bifrost.replicated.provider import ReplicatedProvider
from restate_node.cluster.isolation_monitor import IsolationMonitor
from restate_node.cluster.membership import Membership
from restate_node.cluster.partition_client import PartitionClient
from restate_node.node.health.disk_monitor import DiskMonitor
from restate_node.roles.admin.controller.driver import Controller
from restate_node.roles.admin.grpc.cluster_ctrl import ClusterCtrl
from restate_node.roles.admin.grpc.repair_service import RepairService
from restate_node.roles.admin.grpc.retirement_service import RetirementService
from restate_node.roles.admin.sql.cluster_catalog import ClusterContext
from restate_node.roles.admin.sql.query_service import QueryService
from restate_node.roles.log_server.service import LogServer
from restate_node.roles.worker.manager import PartitionManager
from restate_node.roles.worker.snapshots.repository import (
    SnapshotRepository,
)

if TYPE_CHECKING:
    from restate_node.roles.worker.backup.agent import BackupAgent


@dataclass(frozen=True, slots=True)
class LogComponents:
    """The log. Every node has it, because workers write to it and admins inspect it."""

    bifrost: Bifrost
    provider: ReplicatedProvider
    reconfigurer: AutoReconfigurer


@dataclass(frozen=True, slots=True)
class LogServerComponents:
    """The role log-server."""

    server: LogServer
    repairs: RepairService


@dataclass(frozen=True, slots=True)
class WorkerComponents:
    """The role worker."""

    partitions: PartitionManager
    snapshots: SnapshotRepository | None
    """None without a destination for snapshots."""
    backup: BackupAgent | None
    """None without a destination for backups."""


@dataclass(frozen=True, slots=True)
class AdminComponents:
    """The role admin."""

    controller: Controller
    cluster_ctrl: ClusterCtrl
    sources: ClusterContext
    query_service: QueryService
    retirements: RetirementService


@dataclass(frozen=True, slots=True)
class RunningNode:
    """The parts of a node of the cluster."""

    membership: Membership
    calls: PartitionClient
    isolation: IsolationMonitor
    disk: DiskMonitor
    log: LogComponents
    log_server: LogServerComponents | None
    worker: WorkerComponents | None
    admin: AdminComponents | None
