"""Pauses Python's garbage collector during a simulation, and frees former simulations.

A simulation collects only the objects that it has created: all older ones are frozen. Its caller
still refers to its nodes when it ends, so they become garbage later, and the next simulation
freezes them. Python's own full collections hardly ever run between two simulations. So this module
runs one whenever the heap has grown by a quarter, which keeps their total cost linear.
"""

from __future__ import annotations

import gc
import sys
from collections.abc import Generator
from contextlib import contextmanager
from typing import Final

GROWTH_MAX: Final = 1.25


class GcController:
    """Remembers the size of the heap after its last full collection."""

    def __init__(self) -> None:
        self._live_blocks = 0

    @contextmanager
    def paused(self) -> Generator[None]:
        """Pause the collector.

        In the block only `gc.collect` collects, and only objects created there.
        """
        if sys.getallocatedblocks() > self._live_blocks * GROWTH_MAX:
            gc.collect()
            self._live_blocks = sys.getallocatedblocks()
        was_enabled = gc.isenabled()
        gc.disable()
        gc.freeze()
        try:
            yield
        finally:
            gc.unfreeze()
            if was_enabled:
                gc.enable()


COLLECTOR: Final = GcController()
"""The controller of this process, which has one heap."""
