"""Operators that replace the state of registers while handlers use it, as the admin API does."""

from __future__ import annotations

from typing import Final

from restate_node.cluster.partition_client import LeaderTimeout, OutcomeUnknown
from restate_node.roles.admin.state_patch import StatePatcher
from restate_node.sim.history.invocations import RegisterPatched
from restate_node.sim.load import CallKind
from restate_node.sim.workloads.workload import WorkloadContext, pause
from restate_node.sim.world import NodeIncarnation

REGISTER: Final = "Register"
PATCHES_MAX: Final = 6
"""The maximum number of state patches per register. The time at which a patch takes effect is
unknown, so each one makes the check longer."""
PAUSE_SECONDS: Final = 0.8


async def run(life: NodeIncarnation, stage: WorkloadContext) -> None:
    load, node = stage.load, life.node
    if load is None or CallKind.REGISTER not in load.kinds:
        return
    patcher = StatePatcher(node.cache, node.parts.membership, node.fabric)
    while stage.writing:
        await pause(life.rng, PAUSE_SECONDS)
        key = f"r{life.rng.randrange(load.keys_max)}"
        made = stage.tracker.patches.get(key, 0)
        if made >= PATCHES_MAX:
            continue
        stage.tracker.patches[key] = made + 1
        value, recorder = f"{life.name}.patch{made}", life.recorder
        recorder.add(RegisterPatched(recorder.now(), life.name, key, value))
        try:
            await patcher.patch(REGISTER, key, {"value": value.encode()}, None)
        except (LeaderTimeout, OutcomeUnknown):
            continue
