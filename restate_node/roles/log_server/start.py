"""Starts the log server role: compares disk and cluster, provisions or refuses
(`protocol.log.startup_check`).
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from datetime import UTC, datetime
from enum import Enum

import structlog

from restate_node.cluster.metadata.cache import KEY_OF, MetadataCache
from restate_node.cluster.metadata.client import MetadataClient
from restate_node.cluster.metadata.errors import MetadataUnavailable
from restate_node.cluster.store_generations import StoreGenerations
from restate_node.protocol.log.startup_check import (
    AwaitRepair,
    ProvisionStorage,
    RefuseStart,
    ReportDataLoss,
    StartNormally,
    decide_start,
    may_await_repair,
)
from restate_node.roles.log_server.log_store import DIRECTORY, REPLACE_ADVICE, LogStore
from restate_node.runtime.ports import Clock, StoreCorrupted
from restate_node.types.cluster.metadata import MetadataKind
from restate_node.types.data_format import UnsupportedFormat, objection
from restate_node.types.ids import GenerationalNodeId
from restate_node.types.log.storage_marker import StorageMarker, decode_marker, encode_marker
from restate_node.types.nodes import Node, NodesConfiguration, StorageState
from restate_node.types.texts.timestamps import hlc
from restate_node.wire.nodes import decode_nodes_configuration, encode_nodes_configuration

logger = structlog.get_logger(__name__)


class StartupError(Exception):
    """The log server must not serve. The message is for the operator."""


class StartMode(Enum):
    """The mode in which the role starts."""

    WHOLE = "whole"
    AWAITING_REPAIR = "awaiting-repair"
    """The log server has lost its data, and accepts only repairs."""


async def prepare(
    store: LogStore,
    cache: MetadataCache,
    client: MetadataClient,
    clock: Clock,
    generations: StoreGenerations,
    *,
    repairable: bool = False,
    has_moved: bool = False,
) -> StartMode:
    """Decide the log server's start mode, and prepare the store for that mode.

    Raises StartupError, UnsupportedFormat, StoreError.
    """
    me = cache.me
    assert me is not None, "a log server starts after its node has joined"
    node = _own_node(cache.nodes.value, me)
    marker = _marker(store)
    if marker is not None and marker.id == me.id and store.store.lost_writes:
        logger.error(
            "the disk has lost records that this log server had stored durably: it must not answer "
            "for them any more"
        )
        # Record the loss now, because a later opening of the store cannot detect it.
        await store.forget_marker()
        marker = None
    state = node.storage_state
    generations.learn(node.stores_generation)
    if marker is None:
        # Otherwise the next start would take the new store for an older copy.
        await generations.record(DIRECTORY, me.generation)
    elif marker.id == me.id and generations.is_behind(DIRECTORY):
        logger.error("log store has lost records", reason=generations.behind_text(DIRECTORY))
        if state in (StorageState.READ_WRITE, StorageState.READ_ONLY):
            state = StorageState.DATA_LOSS
            await _set_state(cache, client, clock, state)
        # Only now: after a crash, either the number or the state must still show the loss.
        await generations.record(DIRECTORY, me.generation)
    if marker is None and generations.is_new:
        repairable |= may_await_repair(node, cache.nodes.value, has_moved=has_moved)
    decision = decide_start(me.id, node.name, state, marker, repairable=repairable)
    match decision:
        case StartNormally():
            return StartMode.WHOLE
        case ProvisionStorage(write_marker):
            # The marker comes first: after a crash, read-write without it would mean data loss.
            if write_marker:
                await write_own_marker(store, me, clock)
            await _set_state(cache, client, clock, StorageState.READ_WRITE)
            return StartMode.WHOLE
        case ReportDataLoss(error):
            logger.warning(
                f"Detected data loss for log-server of my node N{me.id}. The log-server marker is "
                f"missing, storage-state was {state.value}, will transition into `data-loss`"
            )
            await _set_state(cache, client, clock, StorageState.DATA_LOSS)
            if error is not None:
                # The state comes first: other nodes must stop counting this server's copies.
                raise StartupError(error)
        case AwaitRepair():
            pass
        case RefuseStart(error):
            raise StartupError(error)
    logger.warning(
        "log server lost its data and takes nothing but repairs",
        remedy=f"run `restatectl replicated-loglet repair --node N{me.id}`",
    )
    return StartMode.AWAITING_REPAIR


async def write_own_marker(store: LogStore, me: GenerationalNodeId, clock: Clock) -> None:
    """Mark this store as complete. Raises StoreError."""
    await store.write_marker(encode_marker(StorageMarker(me.id, _rfc3339(clock))))


async def _set_state(
    cache: MetadataCache,
    client: MetadataClient,
    clock: Clock,
    state: StorageState,
) -> None:
    await update_me_with_retries(
        cache, client, clock, lambda node: replace(node, storage_state=state)
    )


async def update_me_with_retries(
    cache: MetadataCache, client: MetadataClient, clock: Clock, change: Callable[[Node], Node]
) -> None:
    """Call `update_me`, with retries.

    If the metadata store has no leader, as during the start of a cluster, wait for one.
    """
    while True:
        try:
            await update_me(cache, client, clock, change)
        except MetadataUnavailable as error:
            logger.warning("log server waiting for the metadata store", reason=str(error))
        else:
            return


async def update_me(
    cache: MetadataCache,
    client: MetadataClient,
    clock: Clock,
    change: Callable[[Node], Node],
) -> None:
    """Change this node's entry in the nodes configuration, unless a newer generation of the node
    has joined.
    """
    me = cache.me
    assert me is not None

    def edit(blob: bytes | None) -> bytes | None:
        assert blob is not None, "a node that has joined has the nodes configuration"
        configuration = decode_nodes_configuration(blob)
        node = _own_node(configuration, me)
        changed = change(node)
        if changed == node:
            # Each new version makes all nodes fetch the configuration.
            return None
        return encode_nodes_configuration(configuration.updated(changed, hlc(clock.unix_ms())))

    kind = MetadataKind.NODES_CONFIGURATION
    blob = await client.update(KEY_OF[kind], edit)
    if blob is not None:
        cache.install_blob(kind, blob)


def _own_node(configuration: NodesConfiguration, me: GenerationalNodeId) -> Node:
    node = configuration.find(me)
    if node is None:
        raise StartupError(f"{me} is no longer in the cluster: restart the node")
    return node


def _marker(store: LogStore) -> StorageMarker | None:
    try:
        if (raw := store.marker()) is None:
            return None
        marker = decode_marker(raw)
    except (ValueError, StoreCorrupted) as error:
        raise StartupError(f"the log store is damaged ({error}): {REPLACE_ADVICE}") from None
    if (reason := objection(marker.format)) is not None:
        # This release could misread the rows that a later one has written.
        raise UnsupportedFormat(f"the log store of this node has {reason}")
    return marker


def _rfc3339(clock: Clock) -> str:
    moment = datetime.fromtimestamp(clock.unix_ms() / 1000, UTC)
    return moment.isoformat().replace("+00:00", "Z")
