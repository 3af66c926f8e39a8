"""A client that changes the rules of flow control, and asks other clients to make calls in
scopes.
"""

from __future__ import annotations

import json
from contextlib import suppress
from random import Random
from typing import Final

from restate_node.cluster.metadata.errors import MetadataError
from restate_node.cluster.rule_store import RuleStore
from restate_node.protocol.limits.rule_book import DeleteRule, LimitsUpdate, PutRule
from restate_node.roles.admin.flow_control import FlowControl
from restate_node.sim.workloads.call_tracker import CallTracker, PlannedCall
from restate_node.sim.workloads.workload import WorkloadContext, pause
from restate_node.sim.world import NodeIncarnation
from restate_node.types.execution.rules import Rate

SCOPES: Final = ("s", "s", "s", "t")
LIMIT_KEYS: Final = (None, "a", "a/x", "a/x", "b/x")
PATTERNS: Final = ("*", "s", "s/*", "*/a", "s/a/*", "*/*/x")
RATES: Final = (None, None, Rate(3, "second"), Rate(4, "second", burst=3))
OPEN_CALLS_MAX: Final = 12
CHANGE_PROBABILITY: Final = 0.1
PAUSE_SECONDS: Final = 0.4


async def run(life: NodeIncarnation, stage: WorkloadContext) -> None:
    node, load = life.node, stage.load
    assert load is not None, "the run has invocations"
    if load.limits_seed is None:
        return
    rng = Random(f"{load.limits_seed}/{life.incarnation!r}")
    flow = FlowControl(RuleStore(node.client), node.cache, node.parts.calls, node.clock)
    await _change_rules(flow, rng)
    while stage.writing:
        if _has_room(stage.tracker):
            stage.tracker.planned_calls.extend(_planned_call(rng) for _ in range(rng.randint(1, 6)))
        if rng.random() < CHANGE_PROBABILITY:
            await _change_rules(flow, rng)
        await pause(rng, PAUSE_SECONDS)


def _has_room(tracker: CallTracker) -> bool:
    scoped = sum(call.invocation.target.scope is not None for call in tracker.open.values())
    return not tracker.planned_calls and scoped < OPEN_CALLS_MAX


def _planned_call(rng: Random) -> PlannedCall:
    """Plan a call of a program in a random scope.

    The longest of its sleeps suspends the program.
    """
    steps = json.dumps([["draw"], ["sleep", rng.choice((30, 200, 600))]])
    scope, limit_key = rng.choice(SCOPES), rng.choice(LIMIT_KEYS)
    return PlannedCall(
        "Program", "run", argument=steps, waits=False, scope=scope, limit_key=limit_key
    )


async def _change_rules(flow: FlowControl, rng: Random) -> None:
    deleted, *written = rng.sample(PATTERNS, 3)
    limits = [LimitsUpdate(rng.choice((1, 2, 3, None)), rng.choice(RATES)) for _ in written]
    with suppress(MetadataError):
        await flow.put(list(map(PutRule, written, limits)))
        await flow.delete([DeleteRule(deleted)])
