"""The order of the callbacks in one turn of the simulated loop."""

from __future__ import annotations

import asyncio
from random import Random
from typing import Any


def shuffle(batch: list[Any], rng: Random) -> None:
    """Shuffle the ready callbacks in place.

    In a process that `keeps_order`, all callbacks except timers keep their relative order.
    """
    kept = [
        handle
        for handle in batch
        if handle.incarnation and handle.incarnation.keeps_order
        if not isinstance(handle, asyncio.TimerHandle)
    ]
    rng.shuffle(batch)
    if len(kept) > 1:
        ids, in_order = set(map(id, kept)), iter(kept)
        batch[:] = [next(in_order) if id(handle) in ids else handle for handle in batch]
