"""The garbage collector around simulations."""

from __future__ import annotations

import gc
import sys
import weakref

import pytest

from restate_node.runtime.simulated.garbage_collection import GcController


class Cycle:
    """Only the garbage collector frees it."""

    def __init__(self, blocks: int = 0) -> None:
        self.itself = self
        self.content = [object() for _ in range(blocks)]


@pytest.mark.medium
def test_former_simulations_are_freed_when_the_heap_has_grown() -> None:
    """Goal: memory does not grow with each simulation. How: one leaves much garbage."""
    collector = GcController()
    with collector.paused():
        kept = Cycle(blocks=sys.getallocatedblocks() // 2)
        gc.collect()
    former = weakref.ref(kept)
    del kept
    with collector.paused():
        assert former() is None


def test_small_simulations_cause_no_full_collection() -> None:
    """Goal: short simulations stay quick in a large process. How: one leaves one object."""
    collector = GcController()
    with collector.paused():
        kept = Cycle()
        gc.collect()
    former = weakref.ref(kept)
    del kept
    with collector.paused():
        gc.collect()
        assert former() is not None
        assert not gc.isenabled()
    assert gc.isenabled()
