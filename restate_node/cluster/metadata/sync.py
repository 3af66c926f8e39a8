"""Keeps the metadata cache up to date, from the announcements of other nodes and from the metadata
store.

A frame with a higher version wakes this task. The task fetches the object from the node that sent
the frame, because that node has it in memory, or else from the metadata store. Of the logs, a
node sends only the chains that have changed. A periodic round compares the versions with those of
the store. It finds changes that no frame announced, for example on an idle node.

This task also detects two reasons to end the process: its node was removed, or a newer generation
of it has joined.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Final

import structlog

from restate_node.cluster.chain_changes import checksum
from restate_node.cluster.metadata.cache import (
    KEY_OF,
    ClusterMismatchError,
    MetadataCache,
    VersionAnnouncement,
)
from restate_node.fabric.fabric import Fabric
from restate_node.fabric.router import Reply
from restate_node.runtime.cooperative import run_steps
from restate_node.runtime.waiters import wait_at_most
from restate_node.types.cluster.metadata import GetMetadata, MetadataKind, MetadataObject
from restate_node.types.ids import PlainNodeId
from restate_node.types.messages.fabric import Peer, RpcFailure
from restate_node.wire.storage_codec import CodecError

logger = structlog.get_logger(__name__)

PAUSE_AFTER_FAILURE_S: Final = 0.2

ReadBlob = Callable[[str], Awaitable[bytes | None]]
"""Reads one key of the metadata store. Raises an Exception if the store is unreachable."""
ReadVersion = Callable[[str], Awaitable[int | None]]
"""Reads only the version of one key. Raises an Exception if the store is unreachable."""


class NodeSupersededError(Exception):
    """This process must end: its node was removed, or runs in another process."""


class MetadataSync:
    """Keeps one MetadataCache up to date."""

    def __init__(
        self,
        cache: MetadataCache,
        fabric: Fabric,
        read_blob: ReadBlob,
        interval_s: float,
        fetch_timeout_s: float = 3.0,
        read_version: ReadVersion | None = None,
    ) -> None:
        """`fetch_timeout_s`: how long to wait for another node before asking the store. Without
        `read_version`, each round reads the whole objects.
        """
        self._cache = cache
        self._fabric = fabric
        self._read_blob = read_blob
        self._read_version = read_version
        self._interval_s = interval_s
        self._fetch_timeout_s = fetch_timeout_s
        fabric.router.on(GetMetadata, self._serve)

    async def run(self) -> None:
        """Run until cancelled. Raises NodeSupersededError. Cancellation is safe, because objects
        are installed as a whole.
        """
        loop = asyncio.get_running_loop()
        next_round = loop.time() + self._interval_s
        while True:
            revision = self._cache.newer.revision
            wanted = self._wanted()
            progress = [await self._fetch(kind, newer) for kind, newer in wanted.items()]
            if loop.time() >= next_round:
                await self._poll_store()
                # From the end of the round, so that a slow store gets a pause between two rounds.
                next_round = loop.time() + self._interval_s
            self._check_superseded()
            if wanted and not any(progress):
                # A fetch can fail at once, so this task would retry in a busy loop.
                await asyncio.sleep(PAUSE_AFTER_FAILURE_S)
            elif not self._wanted():
                seconds = max(0.0, next_round - loop.time())
                await wait_at_most(seconds, self._cache.newer.changed(revision))

    async def refresh(self) -> None:
        """Read all objects from the store. Failures are logged, and the next round retries."""
        for kind in MetadataKind:
            await self._fetch_from_store(kind)

    async def _poll_store(self) -> None:
        for kind in MetadataKind:
            try:
                differs = await self._differs_from_store(kind)
            except Exception as error:
                logger.debug("metadata fetch from store failed", kind=kind.name, reason=str(error))
                return  # Each further kind would time out, too, and delay the announced versions.
            if differs:
                await self._fetch_from_store(kind)

    async def _differs_from_store(self, kind: MetadataKind) -> bool:
        if self._read_version is None:
            return True
        return await self._read_version(KEY_OF[kind]) not in (None, self._cache.version_of(kind))

    def _wanted(self) -> dict[MetadataKind, VersionAnnouncement]:
        newer = self._cache.newer.value
        for kind in [kind for kind in newer if newer[kind].version <= self._cache.version_of(kind)]:
            del newer[kind]
        return dict(newer)

    async def _fetch(self, kind: MetadataKind, newer: VersionAnnouncement) -> bool:
        """Fetch an announced version. Returns True if the cache has it, or if it is no longer
        needed.
        """
        await self._fetch_from_peer(kind, newer)
        # Otherwise each node would read each new version from the store's leader.
        if self._cache.version_of(kind) >= newer.version:
            return True
        if not await self._fetch_from_store(kind):
            # Ask another peer next. The first one may be the store's leader at a new address,
            # which this node learns only from the version that it is fetching.
            newer.peers.rotate(-1)
            return False
        if (
            self._cache.version_of(kind) < newer.version
            and self._cache.newer.value.get(kind) == newer
        ):
            # Neither the announcing node nor the store has this version, so it never existed.
            logger.warning(
                "announced metadata version missing", kind=kind.name, peer=str(newer.peers[0])
            )
            del self._cache.newer.value[kind]
        return True

    async def _fetch_from_peer(self, kind: MetadataKind, newer: VersionAnnouncement) -> bool:
        node = newer.peers[0].node
        if node is None or self._cache.address_of(node.id) is None:
            return False
        known = self._cache.version_of(kind) if kind is MetadataKind.LOGS else 0
        try:
            answer = await self._ask(node.id, GetMetadata(kind, newer.version, known))
            if answer.whole_checksum is not None:
                # Only for speed: the next request fetches all chains.
                if logs := self._cache.chains.completed(answer.blob, answer.whole_checksum):
                    return self._cache.install(kind, logs, logs.origin)
                answer = await self._ask(node.id, GetMetadata(kind, newer.version))
            return bool(answer.blob) and await self._install(kind, answer.blob)
        except (RpcFailure, CodecError, ClusterMismatchError) as error:
            logger.debug(
                "metadata fetch from peer failed", kind=kind.name, peer=str(node), reason=str(error)
            )
            return False

    async def _ask(self, node: PlainNodeId, request: GetMetadata) -> MetadataObject:
        timeout_s = self._fetch_timeout_s
        return await self._fabric.call(node, request, MetadataObject, timeout_s=timeout_s)

    async def _fetch_from_store(self, kind: MetadataKind) -> bool:
        try:
            blob = await self._read_blob(KEY_OF[kind])
        except Exception as error:
            logger.debug("metadata fetch from store failed", kind=kind.name, reason=str(error))
            return False
        try:
            if blob is not None:
                await self._install(kind, blob)
            return True
        except (CodecError, ClusterMismatchError) as error:
            logger.warning("metadata rejected", kind=kind.name, reason=str(error))
            return False

    async def _install(self, kind: MetadataKind, blob: bytes) -> bool:
        return await run_steps(self._cache.install_in_steps(kind, blob))

    def _check_superseded(self) -> None:
        me = self._cache.me
        nodes = self._cache.nodes.value
        if me is None:
            return
        if nodes.is_tombstone(me.id):
            raise NodeSupersededError(
                f"{me} was removed from the cluster; wipe its data to join again"
            )
        if (known := self._cache.generation_of(me.id)) > me.generation:
            raise NodeSupersededError(
                f"another process runs as N{me.id} (generation {known}, this is {me.generation}); "
                "give one of them another node-name and data directory, and start the original "
                "node again"
            )

    def _serve(self, peer: Peer, request: GetMetadata, reply: Reply) -> None:
        version = self._cache.version_of(request.kind)
        blob = self._cache.blob(request.kind) if version >= request.min_version else b""
        if blob and request.kind is MetadataKind.LOGS and request.changed_since:
            changes = self._cache.chains.since(request.changed_since)
            reply(MetadataObject(request.kind, version, changes, checksum(blob)))
        else:
            reply(MetadataObject(request.kind, version, blob))
