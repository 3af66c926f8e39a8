"""Asks for the tails of random logs. Any node may do this at any time."""

from __future__ import annotations

from contextlib import suppress
from typing import Final

from restate_node.bifrost.errors import LogError
from restate_node.sim.history.events import TailFound
from restate_node.sim.workloads.workload import LOG, WorkloadContext, pause
from restate_node.sim.world import NodeIncarnation
from restate_node.types.log.offsets import TailState

PAUSE_SECONDS: Final = 0.4


async def run(life: NodeIncarnation, stage: WorkloadContext) -> None:
    while stage.writing:
        await pause(life.rng, PAUSE_SECONDS)
        logs = sorted(life.node.cache.logs.value.chains)
        if not logs:
            continue
        log = life.rng.choice([LOG, *logs])
        with suppress(LogError):
            called_at = life.recorder.now()
            found = await life.bifrost.find_tail(log)
            sealed = found.tail.state is TailState.SEALED
            life.record(TailFound, log, called_at, found.segment, sealed, found.tail.lsn)
