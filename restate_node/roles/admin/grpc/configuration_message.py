"""The cluster configuration as the message that `config get`, `config set` and `provision` use."""

from __future__ import annotations

from enum import Enum
from typing import TypeVar

from restate_node.types.cluster.cluster_configuration import ClusterConfiguration
from restate_node.types.log.chains import ProviderConfiguration, ProviderKind
from restate_node.types.log.replication import ReplicationProperty
from restate_node.types.messages.grpc_status import StatusCode, as_status, invalid_argument
from restate_node.wire.pb import cluster_pb2

Choice = TypeVar("Choice", bound=Enum)


def configuration_message(configuration: ClusterConfiguration) -> cluster_pb2.ClusterConfiguration:
    """The protobuf message for a configuration.

    Without a partition replication, partitions run on every worker.
    """
    provider = configuration.provider
    replicated = provider.kind is ProviderKind.REPLICATED
    return cluster_pb2.ClusterConfiguration(
        num_partitions=configuration.partition_count,
        partition_replication=_replication_message(configuration.partition_replication),
        bifrost_provider=cluster_pb2.BifrostProvider(
            provider=provider.kind.value,
            replication_property=_replication_message(provider.replication) if replicated else None,
            target_nodeset_size=provider.target_nodeset_size if replicated else 0,
        ),
    )


def read_configuration(message: cluster_pb2.ClusterConfiguration) -> ClusterConfiguration:
    """The whole configuration; raises INVALID_ARGUMENT with what is wrong in it."""
    provider = message.bifrost_provider
    kind = read_choice(ProviderKind, "log provider", provider.provider)
    if kind is ProviderKind.REPLICATED and not provider.HasField("replication_property"):
        raise invalid_argument("provider 'replicated' needs a replication_property")
    replication = (
        read_replication(provider.replication_property)
        if provider.HasField("replication_property")
        else ReplicationProperty.of_nodes(1)
    )
    return ClusterConfiguration(
        partition_count=message.num_partitions,
        partition_replication=(
            read_replication(message.partition_replication)
            if message.HasField("partition_replication")
            else None
        ),
        provider=ProviderConfiguration(kind, replication, provider.target_nodeset_size),
    )


def read_replication(message: cluster_pb2.ReplicationProperty) -> ReplicationProperty:
    """Parse a replication property. Raises INVALID_ARGUMENT."""
    with as_status(StatusCode.INVALID_ARGUMENT, ValueError):
        return ReplicationProperty.parse(message.replication_property)


def read_choice(choices: type[Choice], noun: str, text: str) -> Choice:
    """The choice with this value. Raises INVALID_ARGUMENT, which lists all values."""
    try:
        return choices(text)
    except ValueError:
        known = ", ".join(choice.value for choice in choices)
        raise invalid_argument(f"{text!r} is not a {noun}; use one of {known}") from None


def _replication_message(
    replication: ReplicationProperty | None,
) -> cluster_pb2.ReplicationProperty | None:
    if replication is None:
        return None
    return cluster_pb2.ReplicationProperty(replication_property=str(replication))
