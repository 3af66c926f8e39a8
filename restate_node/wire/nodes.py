"""The nodes configuration as bytes.

Ids that key a map are written as a list of pairs, `[[1, {"Node": {…}}], [9, "Tombstone"]]`, and a
generational id as `[id, generation]`: other readers refuse anything else. `name_lookup` is
derived from the nodes but must be written. Enumerations are closed: an unknown role or state
makes the whole object unreadable, here as everywhere.
"""

from __future__ import annotations

from typing import Literal

import msgspec
from msgspec import UNSET, UnsetType

from restate_node.types.data_format import Format, format_of, objection
from restate_node.types.ids import GenerationalNodeId, Version
from restate_node.types.nodes import (
    TOMBSTONE,
    MetadataServerState,
    Node,
    NodeLocation,
    NodesConfiguration,
    Role,
    StorageState,
    Tombstone,
    WorkerState,
)
from restate_node.wire.storage_codec import (
    U32,
    U63,
    CodecError,
    NodeNumber,
    decode_object,
    decode_shape,
    encode_changed,
    encode_shape,
    u64,
)


class _LogServer(msgspec.Struct):
    storage_state: StorageState = StorageState.PROVISIONING


class _MetadataServer(msgspec.Struct):
    metadata_server_state: MetadataServerState = MetadataServerState.PROVISIONING


class _Worker(msgspec.Struct):
    worker_state: WorkerState = WorkerState.PROVISIONING


class _Node(msgspec.Struct):
    name: str
    current_generation: tuple[NodeNumber, U32]
    address: str
    roles: list[str]
    log_server_config: _LogServer | None = None
    location: str = ""
    metadata_server_config: _MetadataServer | None = None
    worker_config: _Worker | None = None
    binary_version: str | UnsetType | None = UNSET
    stores_generation: U32 | UnsetType = UNSET
    ip: str | UnsetType = UNSET


class _NodeEntry(msgspec.Struct):
    node: _Node = msgspec.field(name="Node")


class _NodesConfiguration(msgspec.Struct):
    version: U32
    cluster_name: str
    nodes: list[tuple[NodeNumber, _NodeEntry | Literal["Tombstone"]]]
    name_lookup: dict[str, U32]
    cluster_fingerprint: int | None = None
    modified_at: U63 | UnsetType | None = UNSET
    features: list[str] = msgspec.field(default_factory=list[str])
    held_since_ms: U63 | UnsetType = UNSET
    """When the cluster's hold began. It is 0 once the hold is released, because a missing field
    means no change (`with_dropped_fields`)."""
    restored_from: int | UnsetType = UNSET


class _Hold(msgspec.Struct):
    held_since_ms: U63 | UnsetType = UNSET


class _NodeRelease(msgspec.Struct):
    binary_version: str | None = None


class _ReleaseEntry(msgspec.Struct):
    node: _NodeRelease = msgspec.field(name="Node")


class _Releases(msgspec.Struct):
    """The part of the nodes configuration that all releases can read."""

    nodes: list[tuple[int, _ReleaseEntry | str]]


def decode_nodes_configuration(data: bytes) -> NodesConfiguration:
    """Decode a frame. Raises CodecError, which names the release that could read it."""
    try:
        return decode_object(data, _NodesConfiguration, lambda shape: _build(shape, data))
    except CodecError as error:
        raise CodecError(_newer_release(data) or str(error)) from error


def _newer_release(data: bytes) -> str | None:
    """An error text if a newer release explains why the data cannot be decoded, else None."""
    try:
        entries = [entry for _, entry in decode_shape(data, _Releases).nodes]
    except CodecError:
        return None
    versions = [
        entry.node.binary_version or "" for entry in entries if isinstance(entry, _ReleaseEntry)
    ]
    newest = max(versions, key=format_of, default="")
    reason = objection(format_of(newest), newest.partition("+")[0])
    return reason and f"the nodes configuration of the cluster has {reason}"


def encode_nodes_configuration(configuration: NodesConfiguration) -> bytes:
    """Encode as a JSON frame, with the unknown fields of its origin."""
    origin = configuration.origin
    was_held = origin is not None and decode_shape(origin, _Hold).held_since_ms is not UNSET
    return encode_changed(
        _NodesConfiguration(
            version=configuration.version,
            cluster_name=configuration.cluster_name,
            cluster_fingerprint=configuration.cluster_fingerprint,
            nodes=[(node_id, _entry(node)) for node_id, node in configuration.nodes.items()],
            name_lookup=dict(configuration.name_lookup),
            modified_at=UNSET if configuration.modified_at is None else configuration.modified_at,
            features=list(configuration.features),
            held_since_ms=configuration.held_since_ms or (0 if was_held else UNSET),
            restored_from=configuration.restored_from or UNSET,
        ),
        origin,
    )


def with_dropped_fields(edited: bytes, stored: bytes) -> bytes:
    """Restore the fields of the nodes configuration that a tool has dropped while editing it.

    Restate's `restatectl` drops fields that it does not know. Raises CodecError.
    """
    new, old = (decode_shape(blob, _NodesConfiguration) for blob in (edited, stored))
    before = encode_shape(new)
    if new.held_since_ms is UNSET:
        new.held_since_ms = old.held_since_ms
    if new.restored_from is UNSET:
        new.restored_from = old.restored_from
    former = {number: entry.node for number, entry in old.nodes if isinstance(entry, _NodeEntry)}
    for number, entry in new.nodes:
        if (
            isinstance(entry, _NodeEntry)
            and entry.node.stores_generation is UNSET
            and number in former
        ):
            entry.node.stores_generation = former[number].stores_generation
    return edited if encode_shape(new) == before else encode_changed(new, edited)


def _build(shape: _NodesConfiguration, origin: bytes) -> NodesConfiguration:
    fingerprint = shape.cluster_fingerprint
    return NodesConfiguration(
        version=Version(shape.version),
        cluster_name=shape.cluster_name,
        nodes={node_id: _node(entry) for node_id, entry in shape.nodes},
        cluster_fingerprint=None if fingerprint is None else u64(fingerprint),
        modified_at=shape.modified_at or None,
        features=tuple(shape.features),
        origin=origin,
        held_since_ms=shape.held_since_ms or None,
        restored_from=shape.restored_from or None,
    )


def _node(entry: _NodeEntry | Literal["Tombstone"]) -> Node | Tombstone:
    if not isinstance(entry, _NodeEntry):
        return TOMBSTONE
    shape = entry.node
    metadata_server = shape.metadata_server_config or _MetadataServer()
    # An entry before format 7 may have the outdated IP address of a newer entry.
    knows_ip = format_of(shape.binary_version or None) >= Format.SEVENTH
    return Node(
        name=shape.name,
        current_generation=GenerationalNodeId(*shape.current_generation),
        address=shape.address,
        roles=frozenset(Role.parse(role) for role in shape.roles),
        storage_state=(shape.log_server_config or _LogServer()).storage_state,
        location=NodeLocation.parse(shape.location),
        metadata_server_state=metadata_server.metadata_server_state,
        worker_state=(shape.worker_config or _Worker()).worker_state,
        binary_version=shape.binary_version or None,
        stores_generation=shape.stores_generation or 0,
        ip=(shape.ip or None) if knows_ip else None,
    )


def _entry(node: Node | Tombstone) -> _NodeEntry | Literal["Tombstone"]:
    if isinstance(node, Tombstone):
        return "Tombstone"
    generation = node.current_generation
    return _NodeEntry(
        _Node(
            name=node.name,
            current_generation=(generation.id, generation.generation),
            address=node.address,
            roles=[role.value for role in Role if role in node.roles],
            log_server_config=_LogServer(node.storage_state),
            location=str(node.location),
            metadata_server_config=_MetadataServer(node.metadata_server_state),
            worker_config=_Worker(node.worker_state),
            binary_version=UNSET if node.binary_version is None else node.binary_version,
            stores_generation=node.stores_generation or UNSET,
            ip=node.ip or UNSET,
        )
    )
