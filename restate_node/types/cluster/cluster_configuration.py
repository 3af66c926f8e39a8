"""The configuration of the whole cluster that operators read and change (`config get`, `config
set`).

It combines two objects: the partition table has the number of partitions and their replication, and
the logs have the provider of new segments.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import TypeVar

from restate_node.types.log.chains import Logs, ProviderConfiguration, ProviderKind
from restate_node.types.log.replication import ReplicationProperty
from restate_node.types.partitions import PartitionTable

_Part = TypeVar("_Part")


class ConfigurationChanged(Exception):
    """A setting that a request would overwrite has changed since the sender read it."""


@dataclass(frozen=True, slots=True)
class ClusterConfiguration:
    """The settings of the whole cluster.

    If `partition_replication` is None, every worker node has every partition.
    """

    partition_count: int
    partition_replication: ReplicationProperty | None
    provider: ProviderConfiguration
    has_default_replication: bool = field(default=False, compare=False)
    """Whether nobody has chosen the replication (`protocol.controller.default_replication`)."""

    @staticmethod
    def of(logs: Logs, table: PartitionTable) -> ClusterConfiguration:
        """Build the cluster configuration from the log metadata and the partition table."""
        return ClusterConfiguration(
            partition_count=len(table.partitions),
            partition_replication=table.replication,
            provider=logs.configuration,
            has_default_replication=table.has_default_replication,
        )


def refused_change(current: ClusterConfiguration, wanted: ClusterConfiguration) -> str | None:
    """Why this change of a running cluster is not allowed. None if it is."""
    if current.partition_count and wanted.partition_count != current.partition_count:
        return "changing the number of partitions is not yet supported by Restate"
    was, becomes = current.provider.kind, wanted.provider.kind
    if was is ProviderKind.REPLICATED and becomes is not ProviderKind.REPLICATED:
        return (
            f"changing default provider kind to {becomes.value} is not supported. "
            "Choose 'replicated' instead"
        )
    return None


def chooses_replication(current: ClusterConfiguration, wanted: ClusterConfiguration) -> bool:
    """Whether an operator's change is about the replication, if only to confirm it."""
    return (
        wanted == current
        or wanted.partition_replication != current.partition_replication
        or wanted.provider.replication != current.provider.replication
    )


def rebased(
    expected: ClusterConfiguration, wanted: ClusterConfiguration, stored: ClusterConfiguration
) -> ClusterConfiguration:
    """Apply the changes from `expected` to `wanted` on top of `stored` (a three-way merge).

    Raises ConfigurationChanged if `stored` has a third value for a changed setting.
    """
    provider = stored.provider
    if provider.kind is not ProviderKind.REPLICATED:  # Operators see only the kind of the others.
        provider = ProviderConfiguration(provider.kind)
    return ClusterConfiguration(
        _part(expected.partition_count, wanted.partition_count, stored.partition_count),
        _part(
            expected.partition_replication,
            wanted.partition_replication,
            stored.partition_replication,
        ),
        stored.provider
        if wanted.provider == expected.provider
        else _part(expected.provider, wanted.provider, provider),
    )


def _part(expected: _Part, wanted: _Part, stored: _Part) -> _Part:
    if wanted == expected:
        return stored
    if stored not in (expected, wanted):
        raise ConfigurationChanged
    return wanted
