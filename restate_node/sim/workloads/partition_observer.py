"""Observes the partition processors of a node at short intervals: which of them lead, and what they
have applied.
"""

from __future__ import annotations

import asyncio
from typing import Final

from restate_node.sim.history.events import LeaderObserved, ReplicaProgress, ReplicaStopped
from restate_node.sim.workloads.workload import WorkloadContext
from restate_node.sim.world import NodeIncarnation
from restate_node.types.ids import PartitionId
from restate_node.types.messages.processors import ProcessorStatus, RunMode

POLL_SECONDS: Final = 0.1
REPEAT_SECONDS: Final = 1.0


async def run(life: NodeIncarnation, stage: WorkloadContext) -> None:
    """Observe until the node ends, because liveness is also checked after the writing phase.
    Unchanged values are recorded repeatedly, so that checkers can see a standstill.
    """
    del stage
    last: dict[PartitionId, tuple[object, ...]] = {}
    worker = life.node.partitions
    while worker is not None:
        statuses = worker.statuses()
        for partition in sorted(last.keys() - {status.partition for status in statuses}):
            del last[partition]
            life.record(ReplicaStopped, partition, not worker.is_assigned(partition))
        for status in statuses:
            interval = int(life.recorder.now() / REPEAT_SECONDS)
            seen = (interval, status.effective_mode, status.observed_epoch, status.applied_lsn)
            if last.get(status.partition) != seen:
                last[status.partition] = seen
                _record(life, status)
        await asyncio.sleep(POLL_SECONDS)


def _record(life: NodeIncarnation, status: ProcessorStatus) -> None:
    leads = status.effective_mode is RunMode.LEADER
    if leads and status.observed_epoch is not None:
        life.record(LeaderObserved, status.partition, status.observed_epoch)
    # A replica that does not know its tail has not caught up. The tail 0 tells the checkers so.
    applied, tail = status.applied_lsn or 0, status.target_tail_lsn or 0
    life.record(ReplicaProgress, status.partition, applied, tail, leads)
