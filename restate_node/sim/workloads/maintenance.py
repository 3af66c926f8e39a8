"""Planned maintenance: first among the faults, which include its restarts, and at the end alone.

At the end, an HTTP service runs one step after the other:

    Shift/work ─ a few steps ─▶ sends the next Shift/work for its key, until the maintenance ends

Other handlers run `races` beside it. An operator restarts each host in order,
and then pins leaders. Each move waits until the cluster has recovered from the last one.

Among the faults, steps may repeat. At the end, K6 and K8 must hold, too. A run leaves that phase
out if it ends quiet, or if the cluster cannot do without each single host. The simulated SDK
finishes an awaited step after its request has ended, and then suspends, as real SDKs do.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Generator
from contextlib import contextmanager
from functools import partial
from typing import Final

from restate_node.roles.http_ingress.submission import CallRequest, InvocationClient
from restate_node.runtime.simulated.services import SimServiceOptions
from restate_node.sim.history.invocations import HandlerReturned, ReplayDiverged
from restate_node.sim.history.maintenance import StepStarted
from restate_node.sim.operators.console import Console
from restate_node.sim.operators.maintenance import keep_pinning, pin_somewhere
from restate_node.sim.restoring.site import ConditionTimeout, until
from restate_node.sim.workloads import races
from restate_node.sim.workloads.failing_disk import is_tolerated
from restate_node.sim.workloads.fake_endpoint import served
from restate_node.sim.workloads.fake_sdk import SdkContext
from restate_node.sim.workloads.handlers import Handlers
from restate_node.sim.workloads.registration import SHIFTS
from restate_node.sim.world import NodeIncarnation, World
from restate_node.types.execution.invocations import partition_key_of_id

SERVICE: Final = "Shift"
KEYS: Final = tuple("abcdef")
STEPS: Final = 4
STEP_SECONDS: Final = (0.001, 0.05, 0.3, 0.8)
PINS: Final = 2
CALM_SECONDS: Final = 1.2
"""The time before each move. It exceeds the longest step, so that the last handover has ended."""
GO_ON: Final = b"go on"


class Maintenance:
    """The planned maintenance of one run. It does nothing unless the scenario has it."""

    def __init__(self, world: World, handlers: Handlers, is_well: Callable[[], bool]) -> None:
        self.console = Console(world, world.loop.streams.stream("pins"), world.on_finding)
        self._world = world
        self._recorder = world.recorder
        self._handlers = handlers
        self._rng = world.loop.streams.stream("shifts")
        self._is_well = is_well
        self._is_over = False
        self._working = set(KEYS)

    @contextmanager
    def among_faults(self) -> Generator[None]:
        """Within the block, steps take time, and an operator pins leaders."""
        if not self._world.options.scenario.has_maintenance:
            yield
            return
        pinning = asyncio.ensure_future(keep_pinning(self.console))
        self._handlers.has_slow_steps = True
        try:
            yield
        finally:
            self._handlers.has_slow_steps = False
            pinning.cancel()

    async def run_alone(self) -> None:
        """Make all moves, and wait for the last calls. It is a finding if anything gets stuck.

        This is left out if the run must end quiet, or if the cluster needs each of its hosts.
        """
        world, scenario = self._world, self._world.options.scenario
        if not scenario.has_maintenance or scenario.quiet_seconds or not is_tolerated(world):
            return
        world.services.options = SimServiceOptions()  # A broken connection repeats a step.
        racing = races.Races(world, lambda: self._is_over)
        handlers = {f"{SERVICE}/work": self._work, **racing.handlers}
        world.services.serve(SHIFTS, served(handlers, self._broken))
        try:
            await self._calm_down()
            life = world.lives[0]
            await world.loop.spawn(life.incarnation, _begin_shifts(life), "caller of shifts")
            for host in self._rng.sample(world.hosts, len(world.hosts)):
                if host not in world.options.members:
                    await self._restart(host)
                    await self._calm_down()
            for _ in range(PINS):
                await pin_somewhere(self.console)
                await asyncio.sleep(CALM_SECONDS)
                await self._calm_down()
            self._is_over = True
            await until(lambda: not (self._working or racing.running), "all calls end")
        except ConditionTimeout as failure:
            world.on_finding(f"planned maintenance is stuck: {failure}")

    async def _calm_down(self) -> None:
        await until(self._is_well, "the cluster recovers")
        await asyncio.sleep(CALM_SECONDS)

    async def _restart(self, host: str) -> None:
        world = self._world
        await asyncio.sleep(self._rng.random())
        for machine in (*world.options.further_members(host), host):
            world.stop(machine)
            await until(partial(world.is_down, machine), f"{machine} stops")
        world.start(host)

    async def _work(self, ctx: SdkContext) -> bytes:
        for number in range(STEPS):
            verdict = await ctx.run(partial(self._step, ctx, number))
            if verdict != GO_ON:
                self._working.discard(ctx.key)
                break
        else:
            ctx.send(SERVICE, "work", ctx.key, b"")
        self._recorder.add(HandlerReturned(self._recorder.now(), ctx.invocation, ""))
        return b""

    async def _step(self, ctx: SdkContext, number: int) -> bytes:
        table = self._world.lives[0].node.cache.partition_table.value
        partition = table.partition_of(partition_key_of_id(ctx.id))
        assert partition is not None, "the partitions cover all keys"
        self._recorder.add(StepStarted(self._recorder.now(), ctx.invocation, number, partition.id))
        await asyncio.sleep(self._rng.choice(STEP_SECONDS))
        return b"" if self._is_over else GO_ON

    def _broken(self, invocation: str, text: str) -> None:
        self._recorder.add(ReplayDiverged(self._recorder.now(), invocation, text))


async def _begin_shifts(life: NodeIncarnation) -> None:
    node = life.node
    client = InvocationClient(node.parts.calls, node.clock, node.ports.stream())
    for name, keys in (("work", KEYS), ("judge", races.KEYS)):
        handler = node.cache.schema.value.handler(SERVICE, name)
        assert handler is not None, "a run with maintenance registers the service"
        for key in keys:
            await client.submit(client.invocation(CallRequest(handler, key, b"")), wait=False)
