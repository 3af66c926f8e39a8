"""The status of a node and its roles, computed from the states of its components."""

from __future__ import annotations

from typing import Final

from restate_node.node.node import Node
from restate_node.node.serving.node_ctl import (
    LogServerStatus,
    MetadataServerStatus,
    NodeStatus,
    RoleStatus,
    Statuses,
)
from restate_node.roles.log_server.service import LogServerState
from restate_node.types.nodes import Role

_LOG_SERVER: Final = {
    LogServerState.STARTING_UP: LogServerStatus.STARTING_UP,
    LogServerState.READY: LogServerStatus.READY,
    LogServerState.FAIL_SAFE: LogServerStatus.FAILSAFE,
    LogServerState.STOPPING: LogServerStatus.STOPPING,
}


def statuses_of(node: Node) -> Statuses:
    """The current statuses of the node and its roles."""
    running = NodeStatus.ALIVE if node.ready.value else NodeStatus.STARTING_UP
    role = RoleStatus.READY if node.ready.value else RoleStatus.STARTING_UP
    server = node.metadata_server
    return Statuses(
        node=NodeStatus.SHUTTING_DOWN if node.tasks.is_stopping else running,
        admin=role if node.has_role(Role.ADMIN) else RoleStatus.UNKNOWN,
        worker=role if node.has_role(Role.WORKER) else RoleStatus.UNKNOWN,
        log_server=_log_server(node),
        metadata_server=MetadataServerStatus[server.status().phase.name if server else "UNKNOWN"],
        disk_is_full=not node.disk_watch.has_room,
    )


def _log_server(node: Node) -> LogServerStatus:
    if not node.has_role(Role.LOG_SERVER):
        return LogServerStatus.UNKNOWN
    parts = node.running and node.running.log_server
    if parts is None:
        return LogServerStatus.STARTING_UP
    if parts.server.writer.is_paused:
        return LogServerStatus.FAILSAFE
    return _LOG_SERVER[parts.server.state]
