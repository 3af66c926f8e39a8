"""Brings the metadata cache up to date before a safety check for an operator.

The cache may lack a change that another operator has just made through another node.
"""

from __future__ import annotations

from restate_node.cluster.metadata.cache import KEY_OF, MetadataCache
from restate_node.cluster.metadata.client import MetadataClient
from restate_node.types.cluster.metadata import MetadataKind

_CHECKED = (MetadataKind.NODES_CONFIGURATION, MetadataKind.LOGS, MetadataKind.PARTITION_TABLE)


async def refresh_cache(metadata: MetadataCache, store: MetadataClient) -> None:
    """Fetch nodes, logs and partition table if they are newer. Raises MetadataError, CodecError."""
    for kind in _CHECKED:
        is_newer = (await store.get_version(KEY_OF[kind]) or 0) > metadata.version_of(kind)
        if is_newer and (stored := await store.get(KEY_OF[kind])) is not None:
            metadata.install_blob(kind, stored.data)
