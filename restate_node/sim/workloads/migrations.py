"""A service in three versions, and operators who move its open invocations between them.

    Release/run    step, sleep, step, sleep │ step of version N, sleep, step of version N, sleep

A journal fits all versions until it crosses the line, and then only its own. The service answers
checks slowly, so that some journals cross the line between their check and their move.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial
from random import Random
from typing import Final

from restate_node.cluster.partition_client import LeaderTimeout
from restate_node.node.admin_services.replays import replay_checks
from restate_node.roles.admin.replay.checks import ReplayCheckError
from restate_node.runtime.simulated.services import ServiceCall, SimServices
from restate_node.sim.history.invocations import HandlerReturned
from restate_node.sim.history.migrations import JournalMismatched, StepRanInCheck
from restate_node.sim.history.recorder import Recorder
from restate_node.sim.workloads.call_tracker import PlannedCall
from restate_node.sim.workloads.fake_endpoint import served
from restate_node.sim.workloads.fake_sdk import SdkContext
from restate_node.sim.workloads.registration import RELEASES
from restate_node.sim.workloads.workload import WorkloadContext, pause
from restate_node.sim.world import NodeIncarnation
from restate_node.types.execution.replay_models import MoveInvocations
from restate_node.types.execution.replays import CHECK_HEADER

SERVICE: Final = "Release"
STEPS: Final = ("common", "common", "own", "own")
SLEEPS_MS: Final = (20, 200, 700)
"""The possible durations of a sleep. During the longest, the invocation is suspended."""
CHECK_SECONDS: Final = (0.0, 0.0, 0.15)
OPEN_MAX: Final = 4
PAUSE_SECONDS: Final = 0.4


@dataclass(frozen=True, slots=True)
class ServiceVersion:
    """One version of the service. It runs outside of the nodes."""

    recorder: Recorder
    rng: Random
    now_ms: Callable[[], int]
    deployment: str = ""

    def serve_all(self, services: SimServices) -> None:
        """Let each version of the service listen at its address."""
        for deployment, address in RELEASES.items():
            services.serve(address, replace(self, deployment=deployment)._serve)

    async def _serve(self, call: ServiceCall) -> None:
        is_check = CHECK_HEADER in dict(call.head.headers)

        def refused(invocation: str, text: str) -> None:
            if not is_check:
                now = self.recorder.now()
                self.recorder.add(JournalMismatched(now, invocation, self.deployment, text))

        await served({f"{SERVICE}/run": partial(self._run, is_check=is_check)}, refused)(call)

    async def _run(self, ctx: SdkContext, *, is_check: bool) -> bytes:
        def work() -> bytes:
            if is_check:
                self.recorder.add(StepRanInCheck(self.recorder.now(), ctx.invocation))
            return b""

        if is_check:
            await asyncio.sleep(self.rng.choice(CHECK_SECONDS))
        for step in STEPS:
            await ctx.run(work, self.deployment if step == "own" else step)
            await ctx.sleep(self.now_ms() + self.rng.choice(SLEEPS_MS))
        self.recorder.add(HandlerReturned(self.recorder.now(), ctx.invocation, self.deployment))
        return self.deployment.encode()


async def run(life: NodeIncarnation, stage: WorkloadContext) -> None:
    """Keep some invocations open, and move those whose journals fit to another version."""
    if stage.load is None or not stage.load.has_moves:
        return
    checks, tracker = replay_checks(life.node), stage.tracker
    while stage.writing:
        if not tracker.planned_calls and tracker.under_way(SERVICE, "") < OPEN_MAX:
            tracker.planned_calls.append(PlannedCall(SERVICE, "run", waits=False))
        source, to = life.rng.sample(list(RELEASES), 2)
        with suppress(ReplayCheckError, LeaderTimeout):
            await checks.move_all(source, MoveInvocations(to))
        await pause(life.rng, PAUSE_SECONDS)
