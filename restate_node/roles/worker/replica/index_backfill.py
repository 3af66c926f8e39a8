"""Completes the index of a partition's store, after a release without the index wrote to it."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import Final

import structlog

from restate_node.protocol.partition.rows.tables import CorruptTable
from restate_node.roles.worker.context import WorkerContext
from restate_node.roles.worker.replica.partition_store import PartitionStore
from restate_node.runtime.ports import StoreBusy

logger = structlog.get_logger(__name__)

STEP_ROWS: Final = 64
PAUSE_S: Final = 0.005
"""Between two steps, which take about a millisecond."""


async def complete_index(store: PartitionStore, context: WorkerContext) -> None:
    """Build what is missing, one store of the node at a time. Raises StoreError. Cancellation-safe:
    the next life begins anew.
    """
    if store.index.is_complete:
        return
    async with context.indexing:
        try:
            while not store.index.is_complete:
                with suppress(StoreBusy):  # the same step again, later
                    store.build_index(STEP_ROWS)
                await asyncio.sleep(PAUSE_S)
        except CorruptTable as error:
            logger.warning(
                "invocation index incomplete",
                partition=store.partition,
                reason=str(error),
            )
            return
    logger.debug("invocation index complete", partition=store.partition)
