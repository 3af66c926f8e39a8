"""Plans a recovery from one voter: new versions of stored objects, and a preview for operators.

    stored here ──────┐
    copies of nodes ──┴─ the newer ─▶ version + VERSION_STRIDE ─▶ a Put behind the new voters

The lost voters may have written versions that this voter never got, and nodes may have seen them.
A version must not have two contents, and caches never go back. So the recovery moves every object
to a version far above all versions that can be lost. It does the same with leader epochs, because
two leaders of a partition must not have the same epoch. All nodes cache four of the objects. The
recovery takes them from the node with the newest copy, because the caches may have what the store
lost: above all, the segments of the logs.

Decisions only; `service` drives them.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from math import inf
from typing import Final, assert_never

import msgspec

from restate_node.cluster.metadata.cache import KEY_OF, ClusterMismatchError, MetadataCache
from restate_node.protocol.metadata_kv import MetadataKv, decode_command, encode_command
from restate_node.protocol.raft import recovery
from restate_node.protocol.raft.ready import RestoredState
from restate_node.roles.metadata_server.registry import reconciled
from restate_node.types.cluster.metadata import MetadataKind
from restate_node.types.cluster.metadata_kv import Put, RequestId, Unconditional, VersionedValue
from restate_node.types.ids import LeaderEpoch, PartitionId, PlainNodeId, Version, plain_text
from restate_node.types.raft import EntryKind, Voters
from restate_node.wire.logs import decode_logs, encode_logs
from restate_node.wire.metadata_keys import RULE_BOOK_KEY, partition_of_key
from restate_node.wire.nodes import decode_nodes_configuration, encode_nodes_configuration
from restate_node.wire.partitions import (
    decode_epoch_metadata,
    decode_partition_table,
    encode_epoch_metadata,
    encode_partition_table,
)
from restate_node.wire.storage_codec import CodecError, decode_any, decode_version, encode_shape

VERSION_STRIDE: Final = 1 << 20
"""How far a recovery raises each version: more writes than one voter can have missed. A version has
room for four thousand recoveries."""

_KIND_OF: Final = {key: kind for kind, key in KEY_OF.items()}


class RecoveryRefused(Exception):
    """The group cannot be continued from this node, even if the operator accepts all losses."""


class RecoveredKey(msgspec.Struct, frozen=True):
    """The versions of one key before and after a recovery.

    `after` is None if the key is not rewritten, because it is an operator's own or is unreadable.
    """

    key: str
    stored: Version | None
    cached: Version | None
    after: Version | None


class RecoveryPlan(msgspec.Struct, frozen=True):
    """The changes that a recovery would make, or has made."""

    me: PlainNodeId
    restored: RestoredState
    former: Voters
    last_index: int
    keys: tuple[RecoveredKey, ...]
    recovery: recovery.GroupRecovery

    @property
    def former_names(self) -> str:
        return ", ".join(plain_text(node) for node in sorted(self.former.created_at_millis))


def replayed(restored: RestoredState, last_index: float = inf) -> MetadataKv:
    """Rebuild the key-value state from the snapshot and the entries up to `last_index`.

    By default all entries are applied, committed or not.
    """
    kv = MetadataKv()
    kv.restore(restored.snapshot.data)
    for entry in restored.entries:
        is_wanted = restored.snapshot.meta.index < entry.index <= last_index
        if is_wanted and entry.kind is EntryKind.NORMAL:
            kv.apply(entry.index, decode_command(entry.data))
    return kv


def newest_copies(
    cache: MetadataCache, copies: Mapping[MetadataKind, bytes]
) -> dict[MetadataKind, bytes]:
    """For each metadata object, the newer of this node's cached copy and the copy in `copies`.

    Raises RecoveryRefused.
    """
    newest = {kind: cache.blob(kind) for kind in MetadataKind if cache.version_of(kind)}
    for kind, blob in copies.items():
        try:
            if decode_version(blob) <= cache.version_of(kind):
                continue
            if kind is MetadataKind.NODES_CONFIGURATION:
                cache.check_cluster(decode_nodes_configuration(blob))
        except (CodecError, ClusterMismatchError) as error:
            raise RecoveryRefused(f"the copy of {KEY_OF[kind]} is not usable: {error}") from None
        newest[kind] = blob
    return newest


def plan_recovery(
    me: PlainNodeId,
    storage_id: int,
    restored: RestoredState,
    copies: Mapping[MetadataKind, bytes],
    now_millis: int,
    now_hlc: int,
) -> RecoveryPlan:
    """Plan the write that makes `me` the only voter.

    `copies` are the newest metadata objects that any node has.
    """
    voters = recovery.voters_after(restored, me, storage_id, now_millis)
    kv = replayed(restored)
    cached = {KEY_OF[kind]: blob for kind, blob in copies.items()}
    rows: list[RecoveredKey] = []
    commands: list[bytes] = []
    for key in sorted({*kv.keys(), *cached}):
        value = _renumbered(key, kv.get(key), cached.get(key), voters, now_hlc)
        copied = decode_version(cached[key]) if key in cached else None
        after = None if value is None else value.version
        rows.append(RecoveredKey(key, kv.version(key), copied, after))
        if value is not None:
            request = RequestId(voters.recovered_at_millis, len(commands) + 1)
            commands.append(encode_command(Put(request, key, value, Unconditional())))
    batch = recovery.recover(restored, voters, me, commands)
    last_index = batch.entries[0].index - 1
    former = recovery.stored_voters(restored)
    return RecoveryPlan(me, restored, former, last_index, tuple(rows), batch)


def _renumbered(
    key: str,
    stored: VersionedValue | None,
    cached: bytes | None,
    voters: Voters,
    now_hlc: int,
) -> VersionedValue | None:
    """The newer of a key's stored and cached value, under a new, higher version.

    None if the key is not one of the cluster's own, or its value cannot be read.
    """
    blobs = [blob for blob in (cached, None if stored is None else stored.data) if blob]
    try:
        newest = max(blobs, key=decode_version)
        # The version in the store counts, too: an operator may have put another one.
        highest = max(decode_version(newest), 0 if stored is None else stored.version)
        version = Version(highest + VERSION_STRIDE)
        kind, partition = _KIND_OF.get(key), partition_of_key(key)
        if kind is not None:
            return VersionedValue(version, _object(kind, newest, version, voters, now_hlc))
        if key == RULE_BOOK_KEY:
            return VersionedValue(version, encode_shape({**decode_any(newest), "version": version}))
        if partition is not None:
            return VersionedValue(version, _epoch(newest, partition, version))
    except (CodecError, ValueError):
        return None  # Served as it is, as before; the operator sees that it was left alone.
    return None


def _object(
    kind: MetadataKind, blob: bytes, version: Version, voters: Voters, now_hlc: int
) -> bytes:
    match kind:
        case MetadataKind.NODES_CONFIGURATION:
            nodes = decode_nodes_configuration(blob)
            nodes = reconciled(nodes, voters, now_hlc) or nodes
            return encode_nodes_configuration(replace(nodes, version=version))
        case MetadataKind.LOGS:
            return encode_logs(replace(decode_logs(blob), version=version))
        case MetadataKind.PARTITION_TABLE:
            return encode_partition_table(replace(decode_partition_table(blob), version=version))
        case MetadataKind.SCHEMA:
            return encode_shape({**decode_any(blob), "version": version})
        case _:
            assert_never(kind)


def _epoch(blob: bytes, partition: PartitionId, version: Version) -> bytes:
    metadata = decode_epoch_metadata(blob)
    epoch = LeaderEpoch(metadata.epoch + VERSION_STRIDE)
    return encode_epoch_metadata(replace(metadata, version=version, epoch=epoch), partition)
