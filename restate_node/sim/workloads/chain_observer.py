"""Records every chain that a node sees."""

from __future__ import annotations

from restate_node.sim.history.events import ChainObserved, SegmentObserved
from restate_node.sim.workloads.workload import WorkloadContext
from restate_node.sim.world import NodeIncarnation
from restate_node.types.log.chains import Chain, SealMarker


async def run(life: NodeIncarnation, stage: WorkloadContext) -> None:
    del stage
    logs = life.node.cache.logs
    recorded: dict[int, Chain] = {}
    while True:
        revision, value = logs.revision, logs.value
        for log, chain in sorted(value.chains.items(), key=lambda item: item[0]):
            if recorded.get(log) == chain:
                continue
            recorded[log] = chain
            life.record(ChainObserved, value.version, log, tuple(_segments(chain)))
        await logs.changed(revision)


def _segments(chain: Chain) -> list[SegmentObserved]:
    return [
        SegmentObserved(segment.index, segment.base_lsn, isinstance(segment, SealMarker))
        for segment in chain.segments
    ]
