"""Retries while the disk is full: an operator may free space at any time."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Final, TypeVar

import structlog

from restate_node.runtime.ports import StoreFull

logger = structlog.get_logger(__name__)

Result = TypeVar("Result")

FULL_PAUSE_S: Final = 1.0


async def when_there_is_space(attempt: Callable[[], Result]) -> Result:
    """Call `attempt` and return its result, retrying as long as it raises StoreFull.

    Other exceptions propagate. Cancellation between two attempts leaves nothing changed.
    """
    is_first = True
    while True:
        try:
            return attempt()
        except StoreFull as error:
            if is_first:
                logger.warning("node waiting for disk space", reason=str(error))
            is_first = False
        await asyncio.sleep(FULL_PAUSE_S)
