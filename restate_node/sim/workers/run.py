"""One seed: three nodes, four workers and two callers, which all meet faults.

    graceful stops ─▶ short faults ─▶ long faults, and often a release ─▶ healing ─▶ moves ─▶ check

K1  a worker never gets or runs more attempts than it has slots, across all leaders
K2  a call is one invocation, also if a new link repeats it; an accepted one is booked once
K3  the graceful stop of a worker or a node uses no retry, and fails no call
K4  a release with the same steps runs no step in a check, and finds no mismatch
K5  after healing, all calls end, and only the newest version stays
K6  a step is not started again while its process is alive and keeps its lease
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from itertools import cycle
from typing import Final

from restate_node.runtime.simulated.hosts import CrashKind
from restate_node.runtime.simulated.loop import SimLoop
from restate_node.runtime.simulated.patching import Patch
from restate_node.sim.faults.budget import FaultBudget
from restate_node.sim.faults.injection import carry_out
from restate_node.sim.faults.links import plan_cut
from restate_node.sim.faults.nemesis import plan
from restate_node.sim.history.timeline import Sink
from restate_node.sim.operators.console import Console
from restate_node.sim.restoring.bank import idle_stores
from restate_node.sim.restoring.harness import HarnessRun
from restate_node.sim.restoring.site import ConditionTimeout, Site, SiteOptions, until
from restate_node.sim.runner import run_to_end
from restate_node.sim.workers.dialer import open_port
from restate_node.sim.workers.moves import LaggingMoves
from restate_node.sim.workers.processes import ShopProcess
from restate_node.sim.workers.rollouts import RolloutScenario
from restate_node.sim.workers.shop import FRAGILE, ORDERS, Shop
from restate_node.sim.world import NodeIncarnation
from restate_node.types.options.backup import BackupOptions
from restate_node.types.options.workers import WorkersOptions

NODES: Final = ("n1", "n2", "n3")
WORKERS: Final = ("w1", "w2", "w3", "w4")
CALLERS: Final = ("c1", "c2")
COPIES: Final = 2
PARTITIONS: Final = 4
BUDGET: Final = FaultBudget(seconds=20.0, down_seconds_max=15.0)
OPTIONS: Final = WorkersOptions(move_after_ms=3000)
ABSENT_SECONDS: Final = (0.1, 1.0, 4.0, 14.0)
"""The possible durations of a fault. The longest exceeds the time that a link may be silent."""
CALM_SECONDS_MAX: Final = 3.0
CALL_PAUSE_SECONDS: Final = 0.3
RELEASE_PROBABILITY: Final = 0.6
MOVES: Final = 3


@dataclass(frozen=True, slots=True)
class WorkersOutcome:
    """The result of a run. Without findings, all invariants hold."""

    findings: tuple[str, ...]
    calls: int
    unanswered: int
    """The number of calls that got 503, because their partition had no leader or no room."""
    faults: int
    trace_hash: str


class _WorkersRun(HarnessRun):
    """One run with workers.

    Each machine of the application has one task that injects its faults, so they never overlap.
    """

    progress_code = "K5"

    def __init__(self, loop: SimLoop, sink: Sink | None) -> None:
        super().__init__(loop, sink)
        options = SiteOptions(NODES, PARTITIONS, BackupOptions(), workers=OPTIONS)
        self._site = Site(loop, options, self._recorder, self.findings.append)
        self._world = self._site.world
        self._world.on_life = self._open_port
        self.shop = Shop(self.clock, loop.streams.stream("shop"), self.findings.append)
        console = Console(self._world, loop.streams.stream("moves"), self.findings.append)
        self._moves = LaggingMoves(console)
        self._processes: dict[str, ShopProcess] = {}
        self._calls: list[asyncio.Task[None]] = []
        self._version = "v1"
        self._has_unproven = False
        self.fault_count = 0

    def patches(self) -> Sequence[Patch]:
        """The patches of the moves, without `PACE`: frequent trims would only cost time here."""
        return self._moves.patches()

    def logged(self, who: str, level: str, text: str) -> None:
        """Record a node's log line, and report a finding if it shows a needless pause.

        A release with unchanged steps must cause no journal mismatch, as K4 demands. So an
        invocation may be paused only because the new code is not proven to fit its journal. That
        pause lasts until the old version returns.
        """
        self.shop.steps.logged(text)
        if text.startswith("invocation paused"):
            self._has_unproven = True
            if "is not proven to fit" not in text:
                self.findings.append(f"K4 violated: {text}")
        super().logged(who, "excused" if self._world.is_excused(who) else level, text)

    async def play(self) -> None:
        await self._boot()
        await self._under_load(FRAGILE, self._stop_in_order)
        await until(lambda: not self.shop.has_open_calls, "the calls end after orderly stops")
        await self._under_load(ORDERS, self._interrupt)
        self.shop.steps.may_leases_expire = True
        await self._under_load(ORDERS, self._inject_faults)
        await self._settle()
        await self._move_leaders()
        self.findings += self.shop.wrong_bookings(await idle_stores(self._site))
        await RolloutScenario(self._world, self.clock).play()

    async def _boot(self) -> None:
        self._site.start()
        await until(lambda: self._site.has_replicas(COPIES), "the cluster starts")
        for host in (*WORKERS, *CALLERS):
            self._start(host)
        await until(lambda: all(one.is_linked for one in self._processes.values()), "all join")
        await until(lambda: all(self._versions()), "all nodes know the application")

    def _open_port(self, life: NodeIncarnation) -> None:
        open_port(life.node, life.incarnation, self._world.network)

    def _start(self, host: str, version: str | None = None) -> None:
        version = None if host in CALLERS else version or self._version
        rng = self.loop.streams.stream(f"process/{host}")
        self._processes[host] = ShopProcess(self._world, host, self.shop, version, rng)

    def _versions(self) -> list[int]:
        """The number of deployments that each node knows."""
        return [len(life.node.cache.schema.value.deployments) for life in self._world.lives]

    def _note(self, fault: str) -> None:
        self.fault_count += 1
        self.timeline.add(self.loop.time(), "nemesis", "fault", fault)

    def _call(self, host: str, service: str, *, is_slow: bool = False) -> None:
        caller = self._processes[host]
        call = self.shop.call(caller.ingress, service, is_slow=is_slow)
        self._calls.append(self.loop.spawn(caller.life, call, "call"))

    async def _under_load(self, service: str, work: Callable[[], Awaitable[None]]) -> None:
        async def keep_calling() -> None:
            rng = self.loop.streams.stream("calls")
            while True:
                self._call(rng.choice(CALLERS), service)
                await asyncio.sleep(rng.expovariate(1 / CALL_PAUSE_SECONDS))

        calling = asyncio.ensure_future(keep_calling())
        try:
            await work()
        finally:
            calling.cancel()

    # ------------------------------------------------------------ graceful stops

    async def _stop_in_order(self) -> None:
        async def later(stop: Callable[[], Awaitable[None]]) -> None:
            await asyncio.sleep(self.rng.uniform(1, 2 * CALM_SECONDS_MAX))
            await stop()

        stops = [partial(self._replace, host) for host in WORKERS]
        await asyncio.gather(*map(later, [*stops, self._restart_node]))

    async def _replace(self, host: str) -> None:
        self._note(f"{host} stops, and starts with {self._version}")
        await self._processes[host].stop()
        self._start(host)

    async def _restart_node(self) -> None:
        life = self.rng.choice(self._world.lives)
        self._note(f"{life.host} stops")
        self._world.excuse(life.host, True)
        life.incarnation.context.copy().run(life.node.tasks.request_shutdown, "SIGTERM")
        await until(lambda: not life.incarnation.alive, f"{life.host} stops")
        self._world.excuse(life.host, False)
        await until(lambda: self._site.has_replicas(COPIES), f"{life.host} returns")

    # ------------------------------------------------------------ planned moves

    async def _move_leaders(self) -> None:
        callers = cycle(CALLERS)
        for _ in range(MOVES):
            await until(lambda: self._site.has_replicas(COPIES), "all replicas catch up")
            self._note("leaders are pinned to another node, and replicas lag")
            await self._moves.move(lambda: self._call(next(callers), ORDERS, is_slow=True))
            await until(lambda: not self.shop.has_open_calls, "the calls end after a move")

    # ------------------------------------------------------------ faults

    async def _interrupt(self) -> None:
        """Inject faults that are too short for any worker to lose its lease."""
        for host in WORKERS:
            await self._reset(host, self.rng.uniform(0.5, 1.5))
        life = self.rng.choice(self._world.lives)
        self._note(f"{life.host} is killed")
        self._world.crash(life.host, CrashKind.KILLED)
        await asyncio.sleep(self.rng.uniform(0, CALM_SECONDS_MAX))
        self._world.start(life.host)
        await until(lambda: self._site.has_replicas(COPIES), f"{life.host} returns")

    async def _inject_faults(self) -> None:
        rng = self.loop.streams.stream("nemesis")
        faults = (*plan(rng, NODES, BUDGET), *plan_cut(rng, NODES, BUDGET))
        self.fault_count += len(faults)
        if rng.random() < RELEASE_PROBABILITY:
            self._version = "v2"
        await asyncio.gather(
            carry_out(faults, self._world, self._recorder),
            *map(self._fail_machine, (*WORKERS, *CALLERS)),
        )
        self._world.heal()

    async def _fail_machine(self, host: str) -> None:
        """Inject two faults at a machine.

        For a worker, one of the faults ends its process, which then restarts with the new version.
        """
        rng = self.loop.streams.stream(f"nemesis/{host}")
        faults = [rng.choice((self._freeze, self._cut, self._cut, self._reset)), self._reset]
        if host in WORKERS:
            faults[1] = rng.choice(
                (self._leave, *(partial(self._end, death) for death in CrashKind))
            )
        for fault in rng.sample(faults, len(faults)):
            await asyncio.sleep(rng.uniform(0, CALM_SECONDS_MAX))
            await fault(host, rng.choice(ABSENT_SECONDS))

    async def _leave(self, host: str, seconds: float) -> None:
        self._note(f"{host} stops, back after {seconds}s")
        await self._processes[host].stop()
        await asyncio.sleep(seconds)
        self._start(host)

    async def _end(self, death: CrashKind, host: str, seconds: float) -> None:
        self._note(f"{host} {death.value}, back after {seconds}s")
        self.loop.kill(self._processes[host].life, death)
        await asyncio.sleep(seconds)
        self._start(host)

    async def _freeze(self, host: str, seconds: float) -> None:
        self._note(f"{host} frozen for {seconds}s")
        self.loop.pause(life := self._processes[host].life)
        await asyncio.sleep(seconds)
        self.loop.resume(life)

    async def _cut(self, host: str, seconds: float) -> None:
        nodes = self.rng.sample(NODES, self.rng.randint(2, len(NODES)))
        self._note(f"{host} cut off from {nodes} for {seconds}s")
        for node in nodes:
            self._world.network.cut(host, node)
        await asyncio.sleep(seconds)
        for node in nodes:
            self._world.network.uncut(host, node)

    async def _reset(self, host: str, seconds: float) -> None:
        self._note(f"the connections of {host} break")
        for node in NODES:
            self._world.network.reset(host, node)
        await asyncio.sleep(seconds)

    # ------------------------------------------------------------ the end

    async def _settle(self) -> None:
        def is_settled() -> bool:
            return not self.shop.has_open_calls and self._versions() == [1] * len(NODES)

        with suppress(ConditionTimeout):
            await until(lambda: is_settled() or self._has_unproven, "")
        if self._has_unproven:
            self._start("old", "v1")
            await idle_stores(self._site)
            await self._processes["old"].stop()
        await until(is_settled, "all calls end, and only the newest version stays")


class _MovesRun(_WorkersRun):
    """Only the planned moves of a run."""

    async def play(self) -> None:
        await self._boot()
        await self._move_leaders()
        self.findings += self.shop.wrong_bookings(await idle_stores(self._site))


def run_moves(seed: int, bug: Sequence[Patch] = ()) -> tuple[str, ...]:
    """Run only the planned moves of a seed, and return the findings."""
    return run_to_end(lambda loop: _MovesRun(loop, None), seed, bug).first_findings()


def run_seed(seed: int, bug: Sequence[Patch] = (), sink: Sink | None = None) -> WorkersOutcome:
    """Run one seed with workers that dial in."""
    run = run_to_end(lambda loop: _WorkersRun(loop, sink), seed, bug)
    orders, trace_hash = run.shop.orders.values(), run.loop.log.digest()
    unanswered = sum(not order.is_accepted for order in orders)
    return WorkersOutcome(
        run.first_findings(), len(orders), unanswered, run.fault_count, trace_hash
    )
