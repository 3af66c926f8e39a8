"""This node's copy of the cluster's metadata. Each of the four objects is consistent, and its
version never decreases.

    metadata store ─┐
    peers' frames ──┴─▶ install ─▶ Watch per object ─▶ workers, log readers, membership, fabric

The cache is also the fabric's directory. It knows this node's identity, the addresses of the
others, and the versions to announce. It rejects every object of another cluster. It keeps the
encoding of each version: every node requests it, and encoding twenty thousand logs takes long.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Generator
from contextlib import contextmanager
from dataclasses import replace
from typing import Final, NamedTuple

from restate_node.cluster.chain_changes import ChainChangeTracker
from restate_node.protocol.handshake import Identity
from restate_node.runtime.watch import Watch
from restate_node.types.cluster.metadata import MetadataKind, MetadataVersions
from restate_node.types.cooperative import Steps, at_once
from restate_node.types.execution.schema import Schema
from restate_node.types.ids import INVALID_VERSION, GenerationalNodeId, PlainNodeId, Version
from restate_node.types.log.chains import Logs
from restate_node.types.messages.fabric import Peer
from restate_node.types.nodes import NodesConfiguration
from restate_node.types.partitions import PartitionTable
from restate_node.wire import metadata_keys
from restate_node.wire.logs import decode_logs, encode_logs
from restate_node.wire.nodes import decode_nodes_configuration, encode_nodes_configuration
from restate_node.wire.partitions import decode_partition_table, encode_partition_table
from restate_node.wire.schema import ServiceCache, decode_schema_in_steps, encode_schema
from restate_node.wire.storage_codec import CodecError, decode_version


class ClusterMismatchError(Exception):
    """The metadata belongs to another cluster and was rejected."""


MetadataValue = NodesConfiguration | Logs | PartitionTable | Schema

KEY_OF: Final[dict[MetadataKind, str]] = {
    MetadataKind.NODES_CONFIGURATION: metadata_keys.NODES_CONFIGURATION_KEY,
    MetadataKind.SCHEMA: metadata_keys.SCHEMA_KEY,
    MetadataKind.PARTITION_TABLE: metadata_keys.PARTITION_TABLE_KEY,
    MetadataKind.LOGS: metadata_keys.LOGS_KEY,
}
"""The key of each object in the metadata store."""

_DECODE: Final[dict[MetadataKind, Callable[[bytes], MetadataValue]]] = {
    MetadataKind.NODES_CONFIGURATION: decode_nodes_configuration,
    MetadataKind.PARTITION_TABLE: decode_partition_table,
    MetadataKind.LOGS: decode_logs,
}


class VersionAnnouncement(NamedTuple):
    """The nodes that have announced a version."""

    version: Version
    peers: deque[Peer]
    """The first one is asked next."""


class MetadataCache:
    """The metadata objects and this node's identity. Implements `fabric.directory.Directory`."""

    def __init__(self, cluster_name: str) -> None:
        self.cluster_name = cluster_name
        self.nodes: Watch[NodesConfiguration] = Watch(
            NodesConfiguration(INVALID_VERSION, cluster_name)
        )
        self.logs: Watch[Logs] = Watch(Logs(INVALID_VERSION))
        self.chains = ChainChangeTracker()
        self.partition_table: Watch[PartitionTable] = Watch(PartitionTable(INVALID_VERSION))
        self.schema: Watch[Schema] = Watch(Schema(INVALID_VERSION))
        self.newer: Watch[dict[MetadataKind, VersionAnnouncement]] = Watch({})
        """Newer versions that other nodes have announced."""
        self.is_held = Watch(False)
        """Whether the cluster is on hold."""
        self.hold_listeners: list[Callable[[], None]] = []
        """Called when `is_held` has changed, before any other task runs."""
        self.address_listeners: list[Callable[[PlainNodeId], None]] = []
        """Called when `address_of` has changed for that node."""
        self.known_services = ServiceCache()
        self._identity = Identity(cluster_name, 0, None)
        self._versions = MetadataVersions()
        self._blobs: dict[MetadataKind, tuple[Version, bytes]] = {}
        self._new_addresses: dict[GenerationalNodeId, str] = {}
        """Addresses that nodes have announced but not registered, by the generation whose
        registered address they replace."""

    # ------------------------------------------------------------ identity of this node

    @property
    def me(self) -> GenerationalNodeId | None:
        """This node and its generation. None before it has joined."""
        return self._identity.node

    @property
    def fingerprint(self) -> int:
        """The cluster's fingerprint. 0 while it is unknown."""
        return self._identity.fingerprint

    def joined_as(self, me: GenerationalNodeId) -> None:
        """Set the id and generation of this process."""
        self._identity = Identity(self.cluster_name, self.fingerprint, me)

    def bind_fingerprint(self, fingerprint: int) -> None:
        """Bind this node permanently to a cluster. Raises ClusterMismatchError if it belongs to
        another one.
        """
        if self.fingerprint and fingerprint != self.fingerprint:
            raise ClusterMismatchError(
                f"cluster fingerprint mismatch: '{self.cluster_name}' is a different cluster of "
                "the same name; check metadata-client.addresses and the data directory"
            )
        self._identity = Identity(self.cluster_name, fingerprint, self.me)

    def stores_generation_of(self, node: PlainNodeId) -> int:
        """The newest generation that the stores of `node` are known to have recorded."""
        entry = self.nodes.value.node(node)
        return entry.stores_generation if entry is not None else 0

    # ------------------------------------------------------------ objects

    def version_of(self, kind: MetadataKind) -> Version:
        return self._versions.of(kind)

    def install(self, kind: MetadataKind, value: MetadataValue, blob: bytes | None = None) -> bool:
        """Install an object. Returns False if it is not newer. Raises ClusterMismatchError."""
        if isinstance(value, NodesConfiguration):
            self.check_cluster(value)
        # Peers and the store answer in any order, so an older version can arrive last.
        if value.version <= self.version_of(kind):
            return False
        if blob is not None:
            self._blobs[kind] = (value.version, blob)
        self._publish(value)
        return True

    def install_blob(self, kind: MetadataKind, blob: bytes) -> bool:
        """Install an object from its encoding. Raises CodecError, ClusterMismatchError."""
        return at_once(self.install_in_steps(kind, blob))

    def install_in_steps(self, kind: MetadataKind, blob: bytes) -> Steps[bool]:
        """Decode an object and install it in the cache, as a computation in steps.

        Only a large schema takes more than one step.
        """
        if kind in self._blobs and self._blobs[kind][1] == blob:
            return False  # Several parts of a node learn of one change, and decoding is slow.
        if kind is not MetadataKind.SCHEMA:
            return self.install(kind, _DECODE[kind](blob), blob)
        try:
            schema = yield from decode_schema_in_steps(blob, self.known_services)
        except CodecError as error:
            schema = self._unreadable(blob, error)
        return self.install(kind, schema, blob)

    def blob(self, kind: MetadataKind) -> bytes:
        """The encoding of an object. Created at most once per version."""
        version = self.version_of(kind)
        cached = self._blobs.get(kind)
        if cached is None or cached[0] != version:
            cached = self._blobs[kind] = (version, self._encode(kind))
        return cached[1]

    # ------------------------------------------------------------ directory of the fabric

    def identity(self) -> Identity:
        return self._identity

    def name_of(self, node: PlainNodeId) -> str | None:
        entry = self.nodes.value.node(node)
        return None if entry is None else entry.name

    def address_of(self, node: PlainNodeId) -> str | None:
        entry = self.nodes.value.node(node)
        if entry is None:
            return None
        return self._new_addresses.get(entry.current_generation, entry.pinned_address)

    def note_address(self, name: str, address: str) -> None:
        """Use this address for a node instead of its registered address.

        The override lasts until the node joins again, or until its registered generation turns out
        to be alive.
        """
        if (entry := self.nodes.value.by_name(name)) and self.address_of(entry.id) != address:
            with self._changing_addresses():
                self._new_addresses[entry.current_generation] = address

    def is_node_address(self, address: str) -> bool:
        return any(node.address == address for node in self.nodes.value.all_nodes())

    def generation_of(self, node: PlainNodeId) -> int:
        entry = self.nodes.value.node(node)
        return entry.current_generation.generation if entry is not None else 0

    def versions(self) -> MetadataVersions:
        return self._versions

    def observed(self, peer: Peer, versions: MetadataVersions) -> None:
        if peer.node in self._new_addresses:
            with self._changing_addresses():
                del self._new_addresses[peer.node]
        found = False
        for kind in MetadataKind:
            known = self.newer.value.get(kind)
            best = max(self.version_of(kind), known.version if known is not None else 0)
            if versions.of(kind) > best:
                self.newer.value[kind] = VersionAnnouncement(versions.of(kind), deque([peer]))
                found = True
            elif known and versions.of(kind) == known.version and peer not in known.peers:
                known.peers.append(peer)
        if found:
            self.newer.touch()

    # ------------------------------------------------------------ details

    def check_cluster(self, configuration: NodesConfiguration) -> None:
        """Raise ClusterMismatchError if the nodes configuration belongs to another cluster.

        The first configuration that is checked binds this node to its cluster fingerprint.
        """
        # An empty configuration belongs to no cluster, so it must not bind this node to one.
        if configuration.version == INVALID_VERSION:
            return
        if configuration.cluster_name != self.cluster_name:
            raise ClusterMismatchError(
                f"cluster name mismatch: this node belongs to '{self.cluster_name}', "
                f"the metadata to '{configuration.cluster_name}'; correct cluster-name"
            )
        if configuration.cluster_fingerprint:
            self.bind_fingerprint(configuration.cluster_fingerprint)

    def _publish(self, value: MetadataValue) -> None:
        """Publish an object. The versions are set first, because tasks woken by the watch must
        announce the new one.
        """
        match value:
            case NodesConfiguration():
                self._versions = self._versions._replace(nodes_configuration=value.version)
                with self._changing_addresses():
                    self.nodes.set(value)
                self._publish_hold(value.held_since_ms is not None)
            case Logs():
                self._versions = self._versions._replace(logs=value.version)
                self.logs.set(value)
                self.chains.follow(value)
            case PartitionTable():
                self._versions = self._versions._replace(partition_table=value.version)
                self.partition_table.set(value)
            case Schema():
                self._versions = self._versions._replace(schema=value.version)
                self.schema.set(value)

    @contextmanager
    def _changing_addresses(self) -> Generator[None]:
        before = {node.id: self.address_of(node.id) for node in self.nodes.value.all_nodes()}
        yield
        for node, address in before.items():
            if self.address_of(node) not in (None, address):
                for listener in self.address_listeners:
                    listener(node)

    def _publish_hold(self, is_held: bool) -> None:
        if is_held != self.is_held.value:
            self.is_held.set(is_held)
            for listener in self.hold_listeners:
                listener()

    def _unreadable(self, blob: bytes, error: CodecError) -> Schema:
        """The fallback for a schema that cannot be decoded: the old schema with the new version.

        Another server may have registered something that is not supported here. By taking the new
        version, this node forwards the blob and does not fetch it again and again.
        """
        return replace(self.schema.value, version=decode_version(blob), problem=str(error))

    def _encode(self, kind: MetadataKind) -> bytes:
        match kind:
            case MetadataKind.NODES_CONFIGURATION:
                return encode_nodes_configuration(self.nodes.value)
            case MetadataKind.LOGS:
                return encode_logs(self.logs.value)
            case MetadataKind.PARTITION_TABLE:
                return encode_partition_table(self.partition_table.value)
            case MetadataKind.SCHEMA:
                return encode_schema(self.schema.value, self.known_services)
