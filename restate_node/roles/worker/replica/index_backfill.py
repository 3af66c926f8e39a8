"""Completes the indexes of a partition's store, after a release without them wrote to it."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress
from typing import Final

import structlog

from restate_node.protocol.partition.invocation_index import InvocationIndex
from restate_node.protocol.partition.object_index import ObjectIndex
from restate_node.protocol.partition.rows.tables import CorruptTable
from restate_node.roles.worker.context import WorkerContext
from restate_node.roles.worker.replica.partition_store import PartitionStore
from restate_node.runtime.ports import StoreBusy

logger = structlog.get_logger(__name__)

STEP_ROWS: Final = 64
PAUSE_S: Final = 0.005
"""The pause between two steps of the build, which take about a millisecond each."""


async def complete_index(store: PartitionStore, context: WorkerContext) -> None:
    """Build the missing parts of the store's indexes. Raises StoreError. Cancellation-safe."""
    try:
        await _complete(store.index, store.build_index, context.indexing)
        await _complete(store.objects, store.build_object_index, context.indexing_objects)
    except CorruptTable as error:
        logger.warning("invocation index incomplete", partition=store.partition, reason=str(error))


async def _complete(
    index: InvocationIndex | ObjectIndex, build: Callable[[int], None], turn: asyncio.Lock
) -> None:
    """Build an index in steps until it is complete. One store of the node is indexed at a time."""
    if index.is_complete:
        return
    async with turn:
        while not index.is_complete:
            with suppress(StoreBusy):  # the same step again, later
                build(STEP_ROWS)
            await asyncio.sleep(PAUSE_S)
