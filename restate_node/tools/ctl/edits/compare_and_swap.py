"""Read, change, write: objects of the metadata store, edited by this tool.

    Get ──▶ decode ──▶ edit ──▶ encode ──▶ Put, if the version is still the one that was read
     ▲                                      │
     └─────── another version is there ◀────┘        at most EDIT_ATTEMPTS_MAX times

An edit MUST give the same result when it is applied to its own result. If a node does not answer,
it may have written the value, and the next node then gets the same request.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Generic, TypeVar

from restate_node.protocol.importing.admission import ImportProgress
from restate_node.tools.ctl.client.connection import ClusterClient
from restate_node.tools.ctl.client.failures import CallsFailed
from restate_node.tools.ctl.errors import CtlError
from restate_node.types.ids import PartitionId
from restate_node.types.log.chains import Logs
from restate_node.types.nodes import NodesConfiguration
from restate_node.types.partitions import EpochMetadata, PartitionTable
from restate_node.wire.logs import decode_logs, encode_logs
from restate_node.wire.metadata_keys import (
    IMPORT_KEY,
    LOGS_KEY,
    NODES_CONFIGURATION_KEY,
    PARTITION_TABLE_KEY,
    epoch_metadata_key,
)
from restate_node.wire.nodes import decode_nodes_configuration, encode_nodes_configuration
from restate_node.wire.partitions import (
    decode_epoch_metadata,
    decode_partition_table,
    encode_epoch_metadata,
    encode_partition_table,
)
from restate_node.wire.pb import metadata_pb2
from restate_node.wire.pb.metadata_proxy_svc_pb2 import GetRequest, PutRequest
from restate_node.wire.pb.methods import MetadataProxySvc
from restate_node.wire.storage_codec import CodecError, decode_shape, decode_version, encode_shape

EDIT_ATTEMPTS_MAX = 10
PAUSE_MS = 100
PAUSE_MS_MAX = 1_000
PAUSE_GROWTH = 1.4
MAYBE_WRITTEN = "the change may have been applied: check before you repeat it"

Value = TypeVar("Value")


@dataclass(frozen=True, slots=True)
class StoredObject(Generic[Value]):
    """How one object of the store is read and written."""

    key: str
    decode: Callable[[bytes], Value]
    encode: Callable[[Value], bytes]


NODES: StoredObject[NodesConfiguration] = StoredObject(
    NODES_CONFIGURATION_KEY, decode_nodes_configuration, encode_nodes_configuration
)
LOGS: StoredObject[Logs] = StoredObject(LOGS_KEY, decode_logs, encode_logs)
PARTITION_TABLE: StoredObject[PartitionTable] = StoredObject(
    PARTITION_TABLE_KEY, decode_partition_table, encode_partition_table
)
IMPORT: StoredObject[ImportProgress] = StoredObject(
    IMPORT_KEY, lambda blob: decode_shape(blob, ImportProgress), encode_shape
)


def epoch_metadata(partition: PartitionId) -> StoredObject[EpochMetadata]:
    """The key and codec with which to read and write a partition's epoch metadata."""
    return StoredObject(
        epoch_metadata_key(partition),
        decode_epoch_metadata,
        lambda metadata: encode_epoch_metadata(metadata, partition),
    )


async def read(cluster: ClusterClient, stored: StoredObject[Value]) -> Value | None:
    """The decoded object, or None if there is none. Raises CtlError."""
    found = await read_blob(cluster, stored.key)
    return None if found is None else _decoded(stored, found)


async def read_blob(cluster: ClusterClient, key: str) -> bytes | None:
    """The stored bytes, or None if there are none. Raises CtlError."""
    response = await cluster.try_each(MetadataProxySvc.Get, GetRequest(key=key))
    return response.value.bytes if response.HasField("value") else None


async def edit(
    cluster: ClusterClient,
    stored: StoredObject[Value],
    change: Callable[[Value | None], Value | None],
) -> bool:
    """Write the result of `change`, unless it is None. Returns whether it was written.

    Safe to repeat. Raises CtlError, which says whether the write may have happened.
    """

    async def at_once(present: Value | None) -> Value | None:
        return change(present)

    return await edit_async(cluster, stored, at_once)


async def edit_async(
    cluster: ClusterClient,
    stored: StoredObject[Value],
    change: Callable[[Value | None], Awaitable[Value | None]],
) -> bool:
    """Read an object, await `change` for its new value, and write that by compare-and-swap.

    Unlike in `edit`, `change` may ask the cluster. A safety check inside of `change` holds for the
    very version that the write replaces.
    """
    pause_ms: float = PAUSE_MS
    for _ in range(EDIT_ATTEMPTS_MAX):
        found = await read_blob(cluster, stored.key)
        changed = await change(None if found is None else _decoded(stored, found))
        if changed is None:
            return False
        if await put_blob(cluster, stored.key, found, stored.encode(changed)):
            return True
        await asyncio.sleep(pause_ms / 1000)
        pause_ms = min(PAUSE_MS_MAX, pause_ms * PAUSE_GROWTH)
    raise CtlError(f"{stored.key} keeps changing: nothing was written, try again")


async def put_blob(cluster: ClusterClient, key: str, before: bytes | None, after: bytes) -> bool:
    """Compare-and-swap the object at `key` from `before` to `after`. False on a conflict."""
    request = PutRequest(key=key)
    request.value.version.value = decode_version(after)
    request.value.bytes = after
    if before is None:
        request.precondition.kind = metadata_pb2.DOES_NOT_EXIST
    else:
        request.precondition.kind = metadata_pb2.MATCHES_VERSION
        request.precondition.version.value = decode_version(before)
    try:
        await cluster.try_each(MetadataProxySvc.Put, request)
    except CallsFailed as error:
        if error.last_is("FAILED_PRECONDITION"):
            # The version may differ because a node that did not answer has made this very write.
            return error.may_have_acted and await read_blob(cluster, key) == after
        if error.may_have_acted:
            raise CtlError(f"{error}; {MAYBE_WRITTEN}") from None
        raise
    return True


def provisioned(nodes: NodesConfiguration | None) -> NodesConfiguration:
    """The stored nodes configuration. Raises CtlError if there is none."""
    if nodes is None:
        raise CtlError("the cluster has no nodes configuration: provision it first")
    return nodes


def _decoded(stored: StoredObject[Value], blob: bytes) -> Value:
    try:
        return stored.decode(blob)
    except CodecError as error:
        raise CtlError(f"{stored.key} cannot be read: {error}") from None
