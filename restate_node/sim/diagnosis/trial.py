"""One seed: what the diagnosis says about a cluster before and during one lasting fault.

    start ─▶ at work, no fault: looks ─▶ the fault ─▶ `NOTICE_SECONDS` ─▶ looks, beside the checkers

The checkers are those of a cluster at rest. They read the simulated machines, and not the facts.
"""

from __future__ import annotations

import asyncio
from collections.abc import Coroutine, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from itertools import count
from typing import Any, Final

from restate_node.cluster.partition_client import LeaderTimeout, OutcomeUnknown
from restate_node.protocol.diagnosis.catalog import FindingCode
from restate_node.protocol.diagnosis.documents import joined
from restate_node.protocol.diagnosis.evaluation import judge
from restate_node.runtime.simulated.hosts import ProcessState, SimClock
from restate_node.runtime.simulated.loop import SimLoop, SimulationFailed
from restate_node.runtime.simulated.patching import Patch
from restate_node.sim.checkers import nodeset_replication, outage_recovery, redundancy_recovery
from restate_node.sim.checkers.checker import violations
from restate_node.sim.diagnosis.causes import CAUSES, FaultContext, RootCause
from restate_node.sim.faults.service_faults import ServiceFleet
from restate_node.sim.formation_run import form_cluster
from restate_node.sim.history.cluster import ClusterObserved
from restate_node.sim.history.events import FaultsHealed, History, PatchAcknowledged
from restate_node.sim.history.recorder import Recorder
from restate_node.sim.history.timeline import Sink, Timeline
from restate_node.sim.load import CallKind, WorkloadSpec
from restate_node.sim.operators.cluster_observer import survey
from restate_node.sim.operators.console import Console
from restate_node.sim.runner import run_to_end
from restate_node.sim.scenario import Scenario, SnapshotPolicy
from restate_node.sim.workloads import invocations, registration, state_writes
from restate_node.sim.workloads.handlers import Handlers
from restate_node.sim.workloads.workload import WorkloadContext
from restate_node.sim.world import NodeIncarnation, World, WorldOptions
from restate_node.types.diagnosis.findings import Diagnosis, HealthStatus
from restate_node.types.messages.processors import PatchState, ProposeReply
from restate_node.types.partition_keys import partition_key_of_key

FORMING_SECONDS: Final = 6.0
NOTICE_SECONDS: Final = 10.0
"""The time that failure detectors and scrubbers get to notice a fault. It is also the longest pause
between two writes."""
POLLS: Final = 2
POLL_SECONDS: Final = 1.0
WRITE_SECONDS: Final = 0.5
KEYS: Final = 12
LOAD: Final = WorkloadSpec((CallKind.COUNTER, CallKind.PROGRAM), pause_seconds=1.5)
CHECKERS: Final = (
    outage_recovery.CHECKER,
    nodeset_replication.CHECKER,
    redundancy_recovery.CHECKER,
)


@dataclass(slots=True)
class TrialResult:
    """The result of a trial. Each list has a line for each mistake."""

    seed: int
    cause: str
    wrong_cause: list[str] = field(default_factory=list[str])
    falsely_healthy: list[str] = field(default_factory=list[str])
    false_alarms: list[str] = field(default_factory=list[str])
    red_polls: int = 0


class _Trial:
    def __init__(self, loop: SimLoop, seed: int, cause: RootCause, sink: Sink | None) -> None:
        self.outcome = TrialResult(seed, cause.name)
        self._loop, self._cause = loop, cause
        self._rng = rng = loop.streams.stream("trial")
        self._stage = WorkloadContext(load=LOAD)
        self._tasks: list[asyncio.Task[Any]] = []
        # Without a repository, corruption of all replicas lasts.
        has_repository = cause.code is FindingCode.REPOSITORY_FAILS or (
            cause.code is not FindingCode.REPLICA_DAMAGED and rng.random() < 0.3
        )
        policy = SnapshotPolicy(every_records=30) if has_repository else None
        self.scenario = Scenario(policy, load=LOAD)
        hosts = tuple(f"n{number}" for number in range(1, rng.choice((3, 3, 3, 4)) + 1))
        options = WorldOptions(hosts, partitions=rng.choice((2, 3)), scenario=self.scenario)
        self._timeline = Timeline(loop.trace, sink)
        self._recorder = recorder = Recorder(loop, self._timeline)
        self._world = World(loop, options, recorder, lambda _: None, self._serve)
        self._console = Console(self._world, rng, self.outcome.false_alarms.append)
        now_ms = SimClock(loop).unix_ms
        handlers = Handlers(recorder, self._stage.tracker, rng, now_ms, 1.0, may_pause=False)
        ServiceFleet(self._world.services, handlers.service(), registration.ADDRESSES)

    def _serve(self, life: NodeIncarnation) -> None:
        self._spawn(life, life.node.doctor.watch())
        self._spawn(life, registration.run(life, self._stage))
        self._spawn(life, _write(life))
        self._spawn(life, invocations.run(life, self._stage))

    def _spawn(self, life: NodeIncarnation, work: Coroutine[Any, Any, Any]) -> asyncio.Task[Any]:
        self._tasks.append(self._loop.spawn(life.incarnation, work, "trial"))
        return self._tasks[-1]

    def patches(self) -> Sequence[Patch]:
        return self.scenario.pace.patches()

    def logged(self, who: str, level: str, text: str) -> None:
        self._timeline.add(self._recorder.now(), who, level, text)

    def failed(self, error: SimulationFailed) -> None:
        raise error

    async def main(self) -> None:
        world, outcome = self._world, self.outcome
        await form_cluster(world, world.options.forms, self._rng)
        await asyncio.sleep(FORMING_SECONDS)
        for _ in range(POLLS):
            await asyncio.sleep(POLL_SECONDS)
            if (quiet := await self._diagnose()).verdict is not HealthStatus.HEALTHY:
                outcome.false_alarms.append(quiet.findings[0].summary)
        hosts = self._rng.sample(world.hosts, len(world.hosts))
        ids = {life.host: f"N{me.id}" for life in world.lives if (me := life.node.cache.me)}
        victims = {ids[host] for host in hosts[: self._cause.victims]}
        fault = asyncio.ensure_future(
            self._cause.strike(FaultContext(self._console, hosts, self._rng))
        )
        await asyncio.sleep(NOTICE_SECONDS)
        for _ in range(POLLS):
            await asyncio.sleep(POLL_SECONDS)
            await self._poll(victims)
        fault.cancel()

    async def _poll(self, victims: set[str]) -> None:
        diagnosis, red = await self._diagnose(), await self._red()
        first = diagnosis.findings[0] if diagnosis.findings else None
        if not first or first.code != self._cause.code.text or victims - set(first.subjects):
            self.outcome.wrong_cause.append(first.summary if first else "no finding")
        self.outcome.red_polls += bool(red)
        if diagnosis.verdict is HealthStatus.HEALTHY:
            self.outcome.falsely_healthy += red

    async def _diagnose(self) -> Diagnosis:
        """Diagnose like `restatectl doctor`: one node asks all, and the others answer directly."""
        lives = [
            life for life in self._world.lives if life.incarnation.life is not ProcessState.PAUSED
        ]
        self._rng.shuffle(lives)
        first = await self._spawn(lives[0], lives[0].node.doctor.collect())
        silent = {silence.name for silence in first.silences}
        direct = [
            await self._spawn(life, life.node.doctor.collect(only_own=True))
            for life in lives
            if life.host in silent
        ]
        return judge(joined([first, *direct]))

    async def _red(self) -> list[str]:
        """The violations that the checkers report now, assuming all faults ended a while ago."""
        now, recorded = self._recorder.now(), self._recorder.history
        await survey(self._console)
        if (seen := recorded.last(ClusterObserved)) is None or seen.at < now:
            return ["the metadata store does not answer"]
        history = History()
        for event in (*recorded.of(PatchAcknowledged), FaultsHealed(now - NOTICE_SECONDS), seen):
            history.add(event)
        return [str(violation) for violation in violations(CHECKERS, history)]


async def _write(life: NodeIncarnation) -> None:
    """Write to each partition in turn, so that V4 sees which ones accept writes."""
    for number in count():
        await asyncio.sleep(WRITE_SECONDS)
        key = f"k{number % KEYS}"
        partition = life.node.cache.partition_table.value.partition_of(partition_key_of_key(key))
        if partition is None:
            continue
        request = PatchState(partition.id, state_writes.SERVICE, key, {})
        with suppress(LeaderTimeout, OutcomeUnknown, TimeoutError):
            async with asyncio.timeout(WRITE_SECONDS):
                calls, to = life.node.parts.calls, partition_key_of_key(key)
                done = await calls.call(to, lambda _, sent=request: sent, ProposeReply, once=True)
                life.record(PatchAcknowledged, partition.id, done.lsn)


def run_trial(seed: int, sink: Sink | None = None) -> TrialResult:
    """Run one seed. The seed selects the fault, so consecutive seeds cover all `CAUSES`."""
    cause = CAUSES[seed % len(CAUSES)]
    return run_to_end(lambda loop: _Trial(loop, seed, cause, sink), seed).outcome
