"""The log server of this node during a repair: the changes that `bifrost.server_repair` makes to it
besides storing records.

    close_logs ─▶ rows that replace lost seals
    trim       ─▶ trim points that other log servers have
    return     ─▶ marker, then every message is served, then read-write

The order of the last three makes a crash harmless. Without the marker, the store counts as lost
data until all its records are restored. And sequencers choose the server only when it serves them.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import replace
from typing import Final

from restate_node.cluster.metadata.cache import KEY_OF, MetadataCache
from restate_node.cluster.metadata.client import MetadataClient
from restate_node.cluster.metadata.errors import MetadataError
from restate_node.roles.log_server.log_store import LogStore
from restate_node.roles.log_server.service import LogServer, LogServerState
from restate_node.roles.log_server.start import StartupError, update_me, write_own_marker
from restate_node.runtime.ports import Clock, StoreBusy, StoreError
from restate_node.types.cluster.metadata import MetadataKind
from restate_node.types.ids import LogId, SegmentIndex
from restate_node.types.messages.fabric import RpcFailure
from restate_node.types.messages.log import Status, TrimLoglet
from restate_node.types.nodes import Node, StorageState

BUSY_PAUSE_S: Final = 0.2
BUSY_ATTEMPTS_MAX: Final = 100
"""How often a write to a busy database is tried. It may stay busy for long, because it has just
received all records of a server."""


class RepairStateError(Exception):
    """The log server could not be changed. The message is one line that says what to do."""


class RepairTarget:
    """Implements `bifrost.server_repair.LocalLogServer`; its errors are one-line texts."""

    def __init__(
        self,
        server: LogServer,
        store: LogStore,
        cache: MetadataCache,
        client: MetadataClient,
        clock: Clock,
        record_generation: Callable[[], Awaitable[None]] | None = None,
    ) -> None:
        self._record_generation = record_generation
        self._server = server
        self._store = store
        self._cache = cache
        self._client = client
        self._clock = clock

    async def refresh(self) -> str | None:
        """Load the newest storage state of the node into the cache. Returns the error, if any."""
        kind = MetadataKind.NODES_CONFIGURATION
        try:
            value = await self._client.get(KEY_OF[kind])
        except MetadataError as error:
            return f"the nodes configuration cannot be read: {error}"
        if value is not None:
            self._cache.install_blob(kind, value.data)
        return None

    async def close_logs(self, through: Mapping[LogId, SegmentIndex]) -> str | None:
        """Durably end the logs' loglets up to the given segments. Returns the error, if any."""
        try:
            await _unless_busy(lambda: self._server.close_logs(through))
        except StoreError as error:
            return str(error)
        return None

    async def trim(self, request: TrimLoglet) -> str | None:
        """Trim a loglet as far as other log servers have. Returns the error, if any."""
        try:
            status = await self._server.trim(request)
        except RpcFailure as failure:
            return failure.message
        return None if status is Status.OK else f"trimming was answered {status.name.lower()}"

    async def return_to_service(self, judged: StorageState) -> str | None:
        """Set the storage state to read-write after a repair. Returns the error, if any.

        `judged` is the state in which the repair found the log server. It is an error if an
        operator has set another state since.
        """
        me = self._cache.me
        assert me is not None, "a node that repairs has joined"
        if self._server.state is LogServerState.FAIL_SAFE:
            return "its disk failed meanwhile: restart the node"

        def returned(node: Node) -> Node:
            if node.storage_state not in (judged, StorageState.READ_WRITE):
                # The end of a repair must not undo what an operator has decided during it.
                raise RepairStateError(
                    f"its storage-state was set to `{node.storage_state.value}` meanwhile; repeat "
                    "the repair if that is not wanted"
                )
            return replace(node, storage_state=StorageState.READ_WRITE)

        try:
            if self._record_generation is not None:  # From now on, a former disk is an older copy.
                await self._record_generation()
            if self._store.marker() is None:
                await _unless_busy(lambda: write_own_marker(self._store, me, self._clock))
            self._server.serve_wholly()
            await update_me(self._cache, self._client, self._clock, returned)
        except (RepairStateError, StartupError, StoreError, MetadataError) as error:
            return str(error)
        return None


async def _unless_busy(write: Callable[[], Awaitable[None]]) -> None:
    """Write rows, and repeat this while the store is busy. Raises StoreError."""
    for _ in range(BUSY_ATTEMPTS_MAX):
        try:
            await write()
            return
        except StoreBusy:
            await asyncio.sleep(BUSY_PAUSE_S)
    raise StoreError("the log store is busy: repeat the repair later")
