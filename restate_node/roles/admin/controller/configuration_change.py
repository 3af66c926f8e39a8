"""Changing the configuration of a running cluster.

    wanted ─▶ allowed? ─▶ feasible? ─▶ partition table (compare-and-swap)
                                  └──▶ logs            (compare-and-swap)

If the living nodes cannot satisfy a configuration, it is refused unless forced. Otherwise
it would stop the logs or leave partitions without worker nodes, without an error for the operator.
Only changed values are checked, so that an operator can still improve a cluster that has lost
nodes.

The two objects are written one after the other. If the second write fails, the first has taken
effect; the same request again completes it.

A request may name the configuration that its sender has seen. It then changes only the parts that
differ from that one, and never a part that another request has changed since.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from dataclasses import replace
from functools import partial
from typing import Final, TypeAlias

import msgspec

from restate_node.cluster.metadata.cache import KEY_OF, MetadataCache
from restate_node.cluster.metadata.client import MetadataClient
from restate_node.cluster.metadata.errors import (
    MetadataError,
    MetadataRejected,
    MetadataUnavailable,
)
from restate_node.protocol.controller.cluster_view import ClusterView
from restate_node.protocol.controller.placement import unplaceable
from restate_node.protocol.log.nodesets import PlacementFailure, select_nodeset
from restate_node.roles.admin.controller.liveness import dead_in
from restate_node.roles.admin.controller.stored_metadata import refresh_cache
from restate_node.runtime.waiters import wait_at_most
from restate_node.runtime.watch import Watch
from restate_node.types.cluster.cluster_configuration import (
    ClusterConfiguration,
    ConfigurationChanged,
    chooses_replication,
    rebased,
    refused_change,
)
from restate_node.types.cluster.metadata import MetadataKind
from restate_node.types.ids import LogId, PlainNodeId, Version, nodes_text
from restate_node.types.log.chains import ProviderKind
from restate_node.types.log.storage_rules import shared_hosts_text
from restate_node.types.messages.gossip import NodeLiveness
from restate_node.types.messages.grpc_status import GrpcError, StatusCode, as_status
from restate_node.types.nodes import NodesConfiguration
from restate_node.types.partitions import PartitionTable
from restate_node.wire.logs import decode_logs, encode_logs
from restate_node.wire.partitions import decode_partition_table, encode_partition_table
from restate_node.wire.storage_codec import CodecError

RETURN_WAIT_S: Final = 2.0
"""How long a refusal waits for the failure detector, which may not know yet that a node is back."""

NodeStates: TypeAlias = Watch[Mapping[PlainNodeId, NodeLiveness]]
_Target: TypeAlias = Callable[[ClusterConfiguration], ClusterConfiguration]
"""Computes the configuration to write from the stored configuration. Raises
ConfigurationChanged."""


class ChangeRejection(msgspec.Struct, frozen=True):
    """The reason why a configuration change is refused.

    It is `forcible` only if the reason is that the nodes cannot satisfy the change yet.
    """

    reason: str
    forcible: bool


async def refusal_of(
    metadata: MetadataCache, wanted: ClusterConfiguration, states: NodeStates | None = None
) -> ChangeRejection | None:
    """Check a configuration change, and return the reason to refuse it, or None.

    Without `states`, all nodes count as living.
    """
    current = _cached(metadata)
    never = refused_change(current, wanted)
    if never is not None:
        return ChangeRejection(never, forcible=False)
    nodes = metadata.nodes.value
    reason = _infeasible(current, wanted, nodes)
    if reason is None and states is not None:
        shortage = partial(_too_few_living, current, wanted, nodes)
        await wait_at_most(RETURN_WAIT_S, states.until(lambda now: not shortage(dead_in(now))))
        reason = shortage(dead_in(states.value))
    return None if reason is None else ChangeRejection(reason, forcible=True)


async def change_configuration(
    metadata: MetadataCache,
    store: MetadataClient,
    wanted: ClusterConfiguration,
    *,
    force: bool = False,
    states: NodeStates | None = None,
    expected: ClusterConfiguration | None = None,
) -> None:
    """Store the wanted configuration. With `force`, store it even if it is infeasible.

    Raises GrpcError, and is safe to repeat. After a cancellation, each metadata object has either
    its old value or its new one.
    """

    def target(stored: ClusterConfiguration) -> ClusterConfiguration:
        return wanted if expected is None else rebased(expected, wanted, stored)

    await read_for_check(metadata, store)
    try:
        refusal = await refusal_of(metadata, target(_cached(metadata)), None if force else states)
        _check(refusal, force)
        edit_table = partial(_edit_table, by_default=wanted.has_default_replication)
        edits = {MetadataKind.PARTITION_TABLE: edit_table, MetadataKind.LOGS: _edit_logs}
        for kind, edit in edits.items():
            blob = await store.update(KEY_OF[kind], partial(edit, _cached(metadata), target))
            if blob is not None:
                metadata.install_blob(kind, blob)
    except ConfigurationChanged:
        await read_for_check(metadata, store)  # The sender's next read finds the change.
        text = "the configuration changed meanwhile: see `restatectl config get`"
        raise GrpcError(StatusCode.FAILED_PRECONDITION, text) from None
    except MetadataUnavailable as error:
        raise GrpcError(
            StatusCode.UNAVAILABLE,
            f"the metadata store did not confirm the change, which may have been applied: {error}",
        ) from None
    except (MetadataRejected, CodecError) as error:
        raise GrpcError(
            StatusCode.INTERNAL, f"the configuration was not changed: {error}"
        ) from None


async def read_for_check(metadata: MetadataCache, store: MetadataClient) -> None:
    """Bring the cache up to date with the store. Raises GrpcError."""
    what = "the metadata cannot be read"
    with as_status(StatusCode.UNAVAILABLE, MetadataError, CodecError, what=what):
        await refresh_cache(metadata, store)


def _cached(metadata: MetadataCache) -> ClusterConfiguration:
    return ClusterConfiguration.of(metadata.logs.value, metadata.partition_table.value)


def _too_few_living(
    current: ClusterConfiguration,
    wanted: ClusterConfiguration,
    nodes: NodesConfiguration,
    dead: Collection[PlainNodeId],
) -> str | None:
    living = {node.id: node for node in nodes.all_nodes() if node.id not in dead}
    reason = _infeasible(current, wanted, replace(nodes, nodes=living))
    offline = [node.id for node in nodes.all_nodes() if node.id in dead]
    return reason and f"while {nodes_text(offline)} cannot be reached, {reason}"


def _infeasible(
    current: ClusterConfiguration, wanted: ClusterConfiguration, nodes: NodesConfiguration
) -> str | None:
    reason = None
    if wanted.provider != current.provider:
        reason = infeasible_log_replication(wanted, nodes)
    if reason is None and wanted.partition_replication != current.partition_replication:
        reason = infeasible_partition_replication(wanted, nodes)
    return reason


def infeasible_log_replication(
    wanted: ClusterConfiguration, nodes: NodesConfiguration
) -> str | None:
    """Why the log servers cannot satisfy the wanted replication, or None."""
    if wanted.provider.kind is not ProviderKind.REPLICATED:
        return None
    choice = select_nodeset(
        LogId(0),
        wanted.provider.replication,
        nodes,
        size_target=wanted.provider.target_nodeset_size,
    )
    return f"log {choice.reason}" if isinstance(choice, PlacementFailure) else None


def infeasible_partition_replication(
    wanted: ClusterConfiguration, nodes: NodesConfiguration
) -> str | None:
    """Why the worker nodes cannot satisfy the wanted replication even if all are alive, or None."""
    alive = frozenset(node.current_generation for node in nodes.all_nodes())
    table = PartitionTable.equal_ranges(1, wanted.partition_replication)
    view = ClusterView(nodes=nodes, table=table, epochs={}, alive=alive)
    if not unplaceable(view):
        return None
    return (
        f"partition replication {wanted.partition_replication} cannot be met by "
        f"{len(view.workers())} active nodes with the worker role"
        f"{shared_hosts_text(view.workers())}; add such nodes or lower the replication"
    )


def _check(refusal: ChangeRejection | None, force: bool) -> None:
    if refusal is None or (refusal.forcible and force):
        return
    if refusal.forcible:
        raise GrpcError(StatusCode.FAILED_PRECONDITION, refusal.reason)
    text = f"failed read-modify-write operation: {refusal.reason}"
    raise GrpcError(StatusCode.INTERNAL, text)


def _edit_table(
    cached: ClusterConfiguration, target: _Target, blob: bytes | None, *, by_default: bool
) -> bytes | None:
    """`by_default` means that the cluster itself makes the change, and not an operator."""
    table = decode_partition_table(_provisioned(blob))
    if by_default and not table.has_default_replication:
        raise ConfigurationChanged
    stored = ClusterConfiguration(len(table.partitions), table.replication, cached.provider)
    wanted = target(stored)
    if not table.partitions and wanted.partition_count:
        return encode_partition_table(_first_partitions(table, wanted))
    if len(table.partitions) != wanted.partition_count:
        raise GrpcError(StatusCode.ABORTED, "the partition table changed meanwhile; try again")
    is_chosen = not by_default and chooses_replication(stored, wanted)
    changed = replace(
        table,
        replication=wanted.partition_replication,
        has_default_replication=table.has_default_replication and not is_chosen,
    )
    if changed == table:
        return None
    return encode_partition_table(replace(changed, version=Version(table.version + 1)))


def _first_partitions(table: PartitionTable, wanted: ClusterConfiguration) -> PartitionTable:
    """Create the partitions of an empty table. No other repartitioning is supported."""
    version = Version(table.version + 1)
    count, replication = wanted.partition_count, wanted.partition_replication
    with as_status(StatusCode.INVALID_ARGUMENT, ValueError):
        first = PartitionTable.equal_ranges(count, replication, version)
        return replace(first, origin=table.origin)


def _edit_logs(cached: ClusterConfiguration, target: _Target, blob: bytes | None) -> bytes | None:
    logs = decode_logs(_provisioned(blob))
    wanted = target(replace(cached, provider=logs.configuration))
    if logs.configuration == wanted.provider:
        return None
    changed = replace(logs, version=Version(logs.version + 1), configuration=wanted.provider)
    return encode_logs(changed)


def _provisioned(blob: bytes | None) -> bytes:
    if blob is None:
        raise GrpcError(StatusCode.UNAVAILABLE, "the cluster is not provisioned yet")
    return blob
