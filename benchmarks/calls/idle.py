"""Memory and CPU time of nodes that get no requests."""

from __future__ import annotations

import asyncio
from dataclasses import dataclass

from benchmarks.common.processes import processor_seconds, resident_bytes

MEGABYTE = 1_000_000


@dataclass(frozen=True, slots=True)
class Idle:
    """Of the node that takes most."""

    resident_mb: float
    processor_percent: float


async def measure_idle(process_ids: list[int], seconds: float) -> Idle:
    """Watch for so long, after a pause of the same length for the work of the start."""
    await asyncio.sleep(seconds)
    before = [processor_seconds([process_id]) for process_id in process_ids]
    await asyncio.sleep(seconds)
    used = [
        processor_seconds([process_id]) - earlier
        for process_id, earlier in zip(process_ids, before, strict=True)
    ]
    resident = max(resident_bytes(process_id) for process_id in process_ids)
    return Idle(resident / MEGABYTE, max(used) / seconds * 100)
