"""The metadata objects of the cluster, and the versions that reveal outdated copies.

Every node keeps four objects in memory. Each frame between nodes contains the sender's versions,
and a receiver that sees a higher version fetches the object. All other objects in the metadata
store (the epochs of partitions) are read when needed.
"""

from __future__ import annotations

from enum import IntEnum
from typing import NamedTuple

import msgspec

from restate_node.types.ids import Version


class MetadataKind(IntEnum):
    """The kinds of metadata objects, numbered as in gRPC's `restate.common.MetadataKind`."""

    NODES_CONFIGURATION = 1
    SCHEMA = 2
    PARTITION_TABLE = 3
    LOGS = 4


class MetadataVersions(NamedTuple):
    """The versions of the four metadata objects, in their order in a frame. 0 means unknown."""

    nodes_configuration: int = 0
    logs: int = 0
    schema: int = 0
    partition_table: int = 0

    def of(self, kind: MetadataKind) -> Version:
        """The version of one object."""
        match kind:
            case MetadataKind.NODES_CONFIGURATION:
                return Version(self.nodes_configuration)
            case MetadataKind.LOGS:
                return Version(self.logs)
            case MetadataKind.SCHEMA:
                return Version(self.schema)
            case MetadataKind.PARTITION_TABLE:
                return Version(self.partition_table)


class GetMetadata(msgspec.Struct, frozen=True, array_like=True):
    """Ask a node for its copy of an object, if its version is at least `min_version`."""

    kind: MetadataKind
    min_version: int
    changed_since: int = 0
    """The caller has this version of the logs, and accepts the changes instead of the whole object.
    """


class MetadataObject(msgspec.Struct, frozen=True, array_like=True):
    """The answer to GetMetadata: the object as a StorageCodec blob.

    The blob is empty if the node has no copy that is new enough.
    """

    kind: MetadataKind
    version: int
    blob: bytes
    whole_checksum: int | None = None
    """The checksum of the whole object. Set if the blob has only the changes
    (`cluster.chain_changes`)."""
