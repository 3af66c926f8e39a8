"""The first metadata of a restored cluster. Driven by `node.start.restore`."""

from __future__ import annotations

from collections.abc import Mapping

from restate_node.types.ids import INVALID_VERSION, LogId, PlainNodeId, SegmentIndex
from restate_node.types.log.chains import (
    CLOSED_FOR_READERS,
    Chain,
    Logs,
    ProviderConfiguration,
    SealMarker,
)
from restate_node.types.log.offsets import Lsn
from restate_node.types.log.replication import ReplicationProperty
from restate_node.types.partitions import FIRST_VERSION, EpochMetadata


def replication_for(
    configured: ReplicationProperty, former_copies: int, nodes: int
) -> ReplicationProperty:
    """The default replication of a restored cluster.

    The configured replication is raised to the former cluster's number of copies, but not above the
    number of nodes.
    """
    copies = min(former_copies, nodes)
    return configured if configured.copies >= copies else ReplicationProperty.of_nodes(copies)


def first_logs_after(
    applied: Mapping[LogId, Lsn], provider: ProviderConfiguration, now_ms: int
) -> Logs:
    """The initial logs of a restored cluster, each trimmed up to its `applied` LSN.

    The first leader of each partition opens the first segment of its log.
    """
    chains = {
        log: Chain((SealMarker(Lsn(lsn + 1), SegmentIndex(0), now_ms, CLOSED_FOR_READERS),))
        for log, lsn in applied.items()
    }
    return Logs(FIRST_VERSION, chains, provider)


def first_epoch(founder: PlainNodeId, now_ms: int) -> EpochMetadata:
    """The first epoch metadata of a restored partition, with the founder as its only replica.

    Other nodes become replicas once they have copied the founder's store.
    """
    one_copy = ReplicationProperty.of_nodes(1)
    return EpochMetadata(INVALID_VERSION).set_initial_current(one_copy, (founder,), now_ms)
