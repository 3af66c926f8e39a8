"""Trims a log now and then, to a random point in its older half, as a partition would."""

from __future__ import annotations

from typing import Final

from restate_node.bifrost.errors import LogError
from restate_node.sim.workloads.workload import LOG, WorkloadContext, pause
from restate_node.sim.world import NodeIncarnation
from restate_node.types.log.offsets import Lsn

PAUSE_SECONDS: Final = 6.0
LSN_WORTH_IT: Final = 100


async def run(life: NodeIncarnation, stage: WorkloadContext) -> None:
    while stage.writing:
        await pause(life.rng, PAUSE_SECONDS)
        try:
            tail = (await life.bifrost.find_tail(LOG)).tail.lsn
            if tail > LSN_WORTH_IT:
                point = Lsn(life.rng.randrange(1, tail // 2))
                await life.bifrost.trim(LOG, point)
        except LogError:
            continue
