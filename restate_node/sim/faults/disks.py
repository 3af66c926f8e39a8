"""A disk hangs or is slow for long, while its node lives and is connected; see `nemesis`.

    hung disk   no sync ends, and partition stores refuse writes, as when their buffers are full
    slow disk   each sync takes some tenths of a second longer

Leaders must leave such a disk (V6). So the faults come twice: in a schedule with all other faults,
where nothing may go wrong, and alone at the end of some runs, where calls must also go on.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from dataclasses import dataclass
from random import Random
from typing import Final, TypeAlias

from restate_node.runtime.simulated.volume import SimVolume

SLOW_SECONDS: Final = (0.4, 0.6, 0.9)
HANG_PROBABILITY: Final = 0.6


@dataclass(frozen=True, slots=True)
class HungDisk:
    at: float
    host: str
    seconds: float

    def __str__(self) -> str:
        return f"disk of {self.host} hangs for {self.seconds:.3f}s"


@dataclass(frozen=True, slots=True)
class SlowDisk:
    at: float
    host: str
    sync_seconds: float
    seconds: float

    def __str__(self) -> str:
        return f"disk of {self.host} needs {self.sync_seconds}s to sync, for {self.seconds:.3f}s"


FailingDisk: TypeAlias = HungDisk | SlowDisk


def draw_failing_disk(rng: Random, hosts: Sequence[str], at: float, seconds: float) -> FailingDisk:
    """Draw a hung or a slow disk, on one of the hosts."""
    host = rng.choice(list(hosts))
    if rng.random() < HANG_PROBABILITY:
        return HungDisk(at, host, seconds)
    return SlowDisk(at, host, rng.choice(SLOW_SECONDS), seconds)


async def hang(fault: HungDisk, volume: SimVolume) -> None:
    volume.stall(fault.seconds)
    volume.are_buffers_full = True
    await asyncio.sleep(fault.seconds)
    volume.are_buffers_full = False


async def slow_down(fault: SlowDisk, volume: SimVolume) -> None:
    volume.slow_seconds = fault.sync_seconds
    await asyncio.sleep(fault.seconds)
    volume.slow_seconds = 0.0
