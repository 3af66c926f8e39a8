"""Writes a change of the cluster configuration, after the operator has confirmed it.

    read again ─▶ compare with what was shown ─▶ write if unchanged ─▶ check the replication again
        ▲                                           │
        └────────── it changed meanwhile ◀──────────┘

Changes of other values are kept. If a value that the command would overwrite has changed since it
was shown, the command fails. Restate's nodes write without a comparison: there, only the
second read protects a change that was made during the question.
"""

from __future__ import annotations

from restate_node.tools.ctl.client.connection import ClusterClient
from restate_node.tools.ctl.client.failures import CallsFailed
from restate_node.tools.ctl.edits.compare_and_swap import EDIT_ATTEMPTS_MAX, MAYBE_WRITTEN
from restate_node.tools.ctl.edits.configuration import (
    ConfigurationPatch,
    edited,
    undo_command,
    unseen_changes,
)
from restate_node.tools.ctl.edits.replication_check import (
    conflict_after_write,
    log_shortage,
    partition_shortage,
)
from restate_node.tools.ctl.errors import CtlError
from restate_node.types.log.replication import ReplicationProperty
from restate_node.wire.pb.cluster_ctrl_pb2 import SetClusterConfigurationRequest
from restate_node.wire.pb.cluster_pb2 import ClusterConfiguration
from restate_node.wire.pb.methods import ClusterCtrlSvc, OperatorSvc
from restate_node.wire.pb.operator_pb2 import SetConfigurationRequest


async def write_configuration(
    cluster: ClusterClient,
    shown: ClusterConfiguration,
    patch: ConfigurationPatch,
    *,
    force: bool,
    has_plans: bool,
) -> ClusterConfiguration:
    """Apply the patch, and return the new configuration. Raises CtlError."""
    first = now = await cluster.configuration()
    for _ in range(EDIT_ATTEMPTS_MAX):
        wanted = edited(now, patch)
        if unseen := unseen_changes(shown, now, wanted):
            raise _changed_meanwhile(unseen, first, now, wanted)
        try:
            await _send(cluster, now, wanted, force=force, is_ours=has_plans or force)
        except CallsFailed as error:
            expected = now
            if error.last_is("FAILED_PRECONDITION"):
                now = await cluster.configuration()
            if now != expected:
                continue
            if error.may_have_acted:
                raise CtlError(f"{error}; {MAYBE_WRITTEN} (`restatectl config get`)") from None
            raise
        if not force:
            await _check_again(cluster, shown, edited(shown, patch))
        return wanted
    raise CtlError("the configuration keeps changing: see `restatectl config get`, and try again")


async def _send(
    cluster: ClusterClient,
    expected: ClusterConfiguration,
    wanted: ClusterConfiguration,
    *,
    force: bool,
    is_ours: bool,
) -> None:
    if is_ours:
        request = SetConfigurationRequest(configuration=wanted, force=force, expected=expected)
        await cluster.ask_admin(OperatorSvc.SetConfiguration, request)
    else:
        standard = SetClusterConfigurationRequest(cluster_configuration=wanted)
        await cluster.ask_admin(ClusterCtrlSvc.SetClusterConfiguration, standard)


def _changed_meanwhile(
    unseen: list[str],
    first: ClusterConfiguration,
    now: ClusterConfiguration,
    wanted: ClusterConfiguration,
) -> CtlError:
    """The error for a concurrent change.

    The node writes the partition replication before the logs, so half a change may be stored.
    """
    problem = f"another command has set {'; '.join(unseen)}"
    if first.partition_replication != now.partition_replication == wanted.partition_replication:
        half = ClusterConfiguration(
            partition_replication=now.partition_replication, bifrost_provider=first.bifrost_provider
        )
        problem += ", so this command has set only the partition replication"
        return conflict_after_write(problem, [undo_command(first, half)])
    return CtlError(f"the configuration changed meanwhile: {problem}. Nothing was changed")


async def _check_again(
    cluster: ClusterClient, before: ClusterConfiguration, after: ClusterConfiguration
) -> None:
    """Raise CtlError if nodes were drained during the write, and too few are left for the
    change.
    """
    nodes, problem = await cluster.nodes_configuration(), None
    of_logs = after.bifrost_provider.replication_property
    if of_logs != before.bifrost_provider.replication_property and of_logs.replication_property:
        replication = ReplicationProperty.parse(of_logs.replication_property)
        problem = await log_shortage(cluster, nodes, replication)
    if problem is None and after.partition_replication != before.partition_replication:
        replication = ReplicationProperty.parse(after.partition_replication.replication_property)
        problem = await partition_shortage(cluster, nodes, replication)
    if problem is not None:
        raise conflict_after_write(problem, [undo_command(before, after)])
