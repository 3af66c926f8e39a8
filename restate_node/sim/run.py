"""One run: a cluster starts, faults come and go, and checkers test every invariant on the history.

    boot ─▶ trouble (nemesis and clients) ─▶ heal ─▶ V1, V2 ─▶ writers stop ─▶ read it all ─▶ check

A run is a function of its options: on one version of Python, the same options give the same trace
hash in any process.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine, Sequence
from dataclasses import dataclass, field, replace
from typing import Any, Final

from restate_node.cluster.membership import Membership
from restate_node.runtime.simulated.hosts import SimClock
from restate_node.runtime.simulated.loop import LoopOptions, SimLoop, SimulationFailed
from restate_node.runtime.simulated.patching import Patch
from restate_node.runtime.simulated.random_streams import RandomStreams
from restate_node.sim.checkers import disks_bounded
from restate_node.sim.checkers.catalog import CHECKERS, CONTROL_CHECKERS, TRUTH_CHECKERS
from restate_node.sim.checkers.checker import violations
from restate_node.sim.checkers.invocation_liveness import SECONDS_MAX as END_SECONDS_MAX
from restate_node.sim.checkers.replica_catch_up import CAUGHT_UP_SECONDS_MAX
from restate_node.sim.faults.budget import FaultBudget
from restate_node.sim.faults.disks import draw_failing_disk
from restate_node.sim.faults.injection import carry_out
from restate_node.sim.faults.links import plan_cut_alone
from restate_node.sim.faults.nemesis import Fault, plan_all
from restate_node.sim.faults.service_faults import ServiceFleet
from restate_node.sim.faults.targeted_pause import TargetedPause
from restate_node.sim.faults.timing import CLOCKS_APART_SECONDS, ClockSkew, plan_only_timing_faults
from restate_node.sim.formation import choose as choose_formation
from restate_node.sim.formation_run import form_cluster
from restate_node.sim.history.cluster import (
    ClusterObserved,
    QuiescenceEnded,
    QuiescenceStarted,
    TimingFaultsEnded,
    TimingFaultsStarted,
)
from restate_node.sim.history.events import (
    AppendAcknowledged,
    CommandApplied,
    DurabilityRule,
    FaultsHealed,
    ObservationEnded,
    RegisterReturned,
)
from restate_node.sim.history.invocations import InvocationReturned
from restate_node.sim.history.recorder import Recorder
from restate_node.sim.history.streams import StreamRead
from restate_node.sim.history.timeline import Sink, Timeline
from restate_node.sim.load import (
    choose_load,
    with_batches,
    with_failures,
    with_fan_outs,
    with_few_slots,
    with_limits,
    with_maintenance,
    with_moves,
    with_retries,
    with_streams,
)
from restate_node.sim.members import with_members
from restate_node.sim.operators.cluster_observer import say_status, survey
from restate_node.sim.operators.console import Console
from restate_node.sim.operators.operator import Operator
from restate_node.sim.probes.cluster import Probes, RecordProbe, dump_state
from restate_node.sim.probes.disks import survey_disks
from restate_node.sim.probes.flow import FlowProbe
from restate_node.sim.probes.incoming_calls import arrival_probe
from restate_node.sim.probes.invocations import JournalProbe
from restate_node.sim.probes.migrations import move_probe
from restate_node.sim.quiescence import QuiescenceWaiter
from restate_node.sim.runner import run_to_end
from restate_node.sim.scale_out import grow
from restate_node.sim.scenario import (
    MANY_PARTITIONS,
    MANY_PARTITIONS_PROBABILITY,
    DataLossKind,
    Scenario,
    choose,
    with_replacement_delay,
)
from restate_node.sim.workloads import (
    batch_operations,
    cut_link,
    failing_disk,
    failing_workflows,
    fan_outs,
    ingestion,
    invocations,
    migrations,
    reboot,
    retries,
    schedules,
    streaming,
)
from restate_node.sim.workloads.catalog import CLIENTS, INVOKING
from restate_node.sim.workloads.handlers import Handlers
from restate_node.sim.workloads.log_reads import read_all
from restate_node.sim.workloads.maintenance import Maintenance
from restate_node.sim.workloads.registration import ADDRESSES, STORIES
from restate_node.sim.workloads.workload import WorkloadContext
from restate_node.sim.world import CLOCK_SKEW_MS_MAX, NodeIncarnation, World, WorldOptions
from restate_node.types.messages.gossip import NodeLiveness
from restate_node.types.messages.processors import ReplayStatus, RunMode
from restate_node.types.options.choices import DurabilityMode

BOOT_SECONDS_MAX: Final = 30.0
POLL_SECONDS: Final = 0.25
STATUS_SECONDS: Final = 1.0
SURVEY_SECONDS: Final = 3.0
TIMING_FAULTS_SECONDS: Final = 12.0
CALM_POLLS: Final = 4
"""This many checks in a row must find the cluster healthy before the watching ends early."""
READ_SECONDS_MAX: Final = 30.0
WRITERS_STOP_SECONDS: Final = 1.0
LEVELS_FATAL: Final = ("error", "critical", "exception")
FINDINGS_MAX: Final = 20
STORY_LINES_MAX: Final = 60


@dataclass(frozen=True, slots=True)
class RunOptions:
    """All inputs of a run."""

    seed: int
    mutant: str | None = None
    world: WorldOptions | None = None
    """The size of the cluster. None: three nodes, and the scenario of the seed."""
    budget: FaultBudget = field(default_factory=FaultBudget)
    steps_max: int = 20_000_000
    order: int = 0
    """A number that varies the run, but keeps the scenario and the planned faults of the seed."""
    has_streams: bool = False


@dataclass(frozen=True, slots=True)
class Report:
    """The result of a run. Without findings, all invariants hold."""

    seed: int
    findings: tuple[str, ...]
    faults: tuple[Fault, ...]
    story: tuple[str, ...]
    trace_hash: str
    steps: int
    seconds: float
    acknowledged: int
    patched: int
    swapped: int
    answered: int
    """The number of service calls whose clients got the outcome."""
    streams_read: int = 0

    @property
    def is_green(self) -> bool:
        return not self.findings


class SimulatedRun:
    """One run in progress: its world, its clients, its faults and its findings."""

    def __init__(self, loop: SimLoop, options: RunOptions, sink: Sink | None) -> None:
        self.findings: list[str] = []
        self.timeline = Timeline(loop.trace, sink)
        self.recorder = Recorder(loop, self.timeline)
        self.stage = WorkloadContext()
        self.loop = loop
        self.options = options
        self._schedules: schedules.ScheduleLoad | None = None
        self._topic = ingestion.Topic("topic")
        self._clients: list[asyncio.Task[None]] = []
        setting = options.world or _setting(loop.streams, options.has_streams)
        self.scenario = setting.scenario
        self.faults = plan_all(loop.streams, setting.hosts, options.budget, setting.scenario)
        self.world = World(loop, setting, self.recorder, self.found, self._serve)
        self.stage.load = setting.scenario.load
        self._handlers = self._build_handlers()
        self.services = ServiceFleet(self.world.services, self._handlers.service(), ADDRESSES)
        releases = migrations.ServiceVersion(
            self.recorder, loop.streams.stream("releases"), SimClock(loop).unix_ms
        )
        releases.serve_all(self.world.services)
        self.targeted_pause = TargetedPause(
            self.world, self.recorder, loop.streams.stream("ambush"), self.world.later
        )
        batch_operations.TripService(self.recorder, SimClock(loop).unix_ms).serve(
            self.world.services
        )
        fan_outs.FanService(self.recorder).serve(self.world.services)
        retries.PaperService(self.recorder, loop.streams.stream("papers")).serve(
            self.world.services
        )
        failing_workflows.OrderService(self.recorder, loop.streams.stream("orders")).serve(
            self.world.services
        )
        self._stories = streaming.StreamWorkload(
            loop, self.world, self.recorder, SimClock(loop).unix_ms
        )
        self.world.services.serve(STORIES, self._stories.serve)
        rng = loop.streams.stream("operator")
        self.operator = Operator(self.world, rng, self.found, self.scenario.losses)
        self.eyes = Console(self.world, loop.streams.stream("survey"), self.found)
        self._maintenance = Maintenance(self.world, self._handlers, self._is_well)

    def found(self, text: str) -> None:
        """Add a finding that does not come from an invariant of the history."""
        if len(self.findings) < FINDINGS_MAX:
            self.findings.append(text)

    def logged(self, who: str, level: str, text: str) -> None:
        """Add a node's log line to the timeline.

        An error is a finding, unless a fault explains it.
        """
        self.timeline.add(self.recorder.now(), who, level, text)
        if level in LEVELS_FATAL and not self.world.is_excused(who):
            self.found(f"{who} logged an ERROR at {self.recorder.now():.3f}s: {text}")

    def _serve(self, life: NodeIncarnation) -> None:
        """Once a node is ready, start its host's further members and its clients."""
        for member in self.world.options.further_members(life.host):
            self.world.start(member)
        if self.stage.writing:
            for client in (*CLIENTS, *(INVOKING if self.stage.load is not None else ())):
                self._spawn(life, client(life, self.stage), client.__module__)
            if self.stage.load is not None and self.scenario.has_schedules:
                self._spawn(life, self._schedule_load().run(life, self.stage), "schedules")
        if self.stage.load is not None:
            self._spawn(life, invocations.run(life, self.stage), "caller")
            if self.stage.load.has_streams:
                self._spawn(life, self._stories.run(life, self.stage), "stories")
            if self.scenario.has_ingestion:
                self._spawn(life, ingestion.produce(self._topic, life, self.stage), "producer")

    def _schedule_load(self) -> schedules.ScheduleLoad:
        """The run's schedules, created at first use.

        They begin to fire when the first node is ready.
        """
        if self._schedules is None:
            first = SimClock(self.loop).unix_ms() // 1000
            moments = range(first, first + int(self.options.budget.seconds) + 1)
            rng = self.loop.streams.stream("schedules")
            self._schedules = schedules.ScheduleLoad(moments, self.recorder, rng)
        return self._schedules

    def _build_handlers(self) -> Handlers:
        """The handlers of the users' services. They use the time of the world."""
        now_ms, skew_seconds = SimClock(self.loop).unix_ms, CLOCK_SKEW_MS_MAX / 1000
        if any(isinstance(fault, ClockSkew) for fault in self.faults):
            skew_seconds += CLOCKS_APART_SECONDS
        rng, load = self.loop.streams.stream("handlers"), self.stage.load
        may_pause = load is not None and load.meddling_probability > 0
        tracker = self.stage.tracker
        return Handlers(self.recorder, tracker, rng, now_ms, skew_seconds, may_pause=may_pause)

    def patches(self) -> list[Patch]:
        """The probes, the targeted pause and the changed constants of this run."""
        others = [*self.targeted_pause.patches(), *self.scenario.pace.patches()]
        probes: list[RecordProbe] = []
        if (load := self.stage.load) is not None:
            others += [*load.patches(), arrival_probe(self.recorder)]
            probes += [
                JournalProbe(self.recorder, has_retries=load.has_retries),
                move_probe(self.recorder),
            ]
            if load.limits_seed is not None or load.has_fan_outs:
                probes.append(FlowProbe(self.recorder))
        if self.scenario.has_ingestion:
            others += ingestion.SMALL_SIZES
        return [*Probes(self.recorder, probes).patches(), *others]

    async def main(self) -> None:
        self._tell_rule()
        if not await self._boot():
            return
        polling = asyncio.ensure_future(self._poll())
        await self._trouble()
        await self._heal()
        await self._watch()
        self.stage.writing = False
        await asyncio.sleep(WRITERS_STOP_SECONDS)
        await self._settle()
        await self._read_all()
        await self._poll_disks()
        self._dump_states()
        await self._be_quiet()
        await self._be_strained()
        await self._cut_a_link()
        await self._fail_a_disk()
        await self._reboot()
        polling.cancel()
        await self._maintenance.run_alone()
        self._judge()

    def failed(self, error: SimulationFailed) -> None:
        """Record that the simulated program failed. The history may show the reason."""
        self.found(f"{type(error).__name__}: {error}")
        self._judge()

    def _judge(self) -> None:
        """Check the invariants on the history.

        A cluster that has lost records permanently may refuse requests, so then only the truth of
        its answers is checked.
        """
        checkers = TRUTH_CHECKERS if self._is_beyond else CHECKERS
        self.findings.extend(map(str, violations(checkers, self.recorder.history)))

    @property
    def _is_beyond(self) -> bool:
        return self.scenario.losses is DataLossKind.BEYOND

    async def _boot(self) -> bool:
        world, rng = self.world, self.loop.streams.stream("boot")
        if self.scenario.grows:
            forming = asyncio.ensure_future(grow(world, self.operator))
        else:
            forming = asyncio.ensure_future(form_cluster(world, world.options.forms, rng))
        # A node starts before it is a voter, and two voters do not tolerate the loss of one.
        loses_a_node = self.scenario.losses in (DataLossKind.STORE, DataLossKind.HOST)

        def is_up() -> bool:
            return forming.done() and world.all_ready and (world.all_vote or not loses_a_node)

        if await self._until(is_up, BOOT_SECONDS_MAX):
            return True
        self.found(f"the cluster is not up after {BOOT_SECONDS_MAX:.0f}s without any fault")
        return False

    async def _trouble(self) -> None:
        """Inject the faults. This phase lasts for the whole budget, even if there are few."""
        deadline = self.recorder.now() + self.options.budget.seconds
        self.targeted_pause.armed = self.options.budget.faults_max > 0
        working = asyncio.ensure_future(self._operate())
        leaving = asyncio.ensure_future(self._fail_services())
        with self._maintenance.among_faults():
            await carry_out(self.faults, self.world, self.recorder)
            await asyncio.sleep(max(0.0, deadline - self.recorder.now()))
        working.cancel()
        leaving.cancel()
        self.targeted_pause.armed = False

    async def _operate(self) -> None:
        if self.scenario.has_operator:
            await self.operator.work()

    async def _fail_services(self) -> None:
        load, budget = self.stage.load, self.options.budget
        if load is not None and budget.faults_max > 0:
            rng = self.loop.streams.stream("service trouble")
            await self.services.trouble(load.outages_max, budget.seconds, rng, self.recorder)

    async def _settle(self) -> None:
        healed = self.recorder.history.last(FaultsHealed)
        if self.stage.load is not None and healed is not None and not self._is_beyond:
            deadline = max(healed.at + END_SECONDS_MAX, self.recorder.now())
            rng = self.loop.streams.stream("settling")
            await QuiescenceWaiter(self.world, self.stage.tracker, deadline, rng).settle()

    async def _poll(self) -> None:
        """Ask for the status repeatedly, until cancelled."""
        while True:
            await asyncio.sleep(STATUS_SECONDS)
            await say_status(self.eyes)

    async def _heal(self) -> None:
        self.world.heal()
        self.services.heal()
        if self.scenario.has_maintenance:
            await self._maintenance.console.wait_for_abandoned()
            await self.operator.unpin()
        if self.scenario.has_operator:
            await self.operator.restore()
            await self.operator.leave_out()
        if not await self._until(lambda: self.world.all_ready, BOOT_SECONDS_MAX):
            self.found(f"not all nodes are ready {BOOT_SECONDS_MAX:.0f}s after healing")
        self.recorder.add(FaultsHealed(self.recorder.now()))

    async def _watch(self) -> None:
        """Wait until the cluster has been healthy for a while, or the deadline of V2 passes."""
        deadline = self.recorder.now() + CAUGHT_UP_SECONDS_MAX
        calm = 0
        while calm < CALM_POLLS and self.recorder.now() < deadline:
            await asyncio.sleep(POLL_SECONDS)
            is_well = self.targeted_pause.is_over() and self._is_well()
            calm = calm + 1 if is_well and await self._is_in_order() else 0
        await asyncio.sleep(POLL_SECONDS)
        await survey(self.eyes)
        self.recorder.add(ObservationEnded(self.recorder.now()))

    def _is_well(self) -> bool:
        """Whether all partitions are led, and no node suspects another one."""
        led: set[int] = set()
        for life in self.world.lives:
            if life.node.running is None or _suspects(life.node.running.membership):
                return False
            if life.node.partitions is None:
                continue
            for status in life.node.partitions.statuses():
                if status.replay_status is not ReplayStatus.ACTIVE:
                    return False
                if status.effective_mode is RunMode.LEADER:
                    led.add(status.partition)
        return self.world.all_ready and len(led) == self.world.options.partitions

    async def _is_in_order(self) -> bool:
        """Whether the control plane has nothing left to do."""
        await survey(self.eyes)
        seen = self.recorder.history.last(ClusterObserved)
        is_moving = seen is not None and any(one.is_moving for one in seen.partitions)
        return not is_moving and not violations(CONTROL_CHECKERS, self.recorder.history)

    async def _poll_disks(self) -> None:
        """Wait until the nodes have deleted what they do not need, or the deadline of D1 passes."""

        def is_tidy() -> bool:
            survey_disks(self.world)
            return not violations([disks_bounded.CHECKER], self.recorder.history)

        if not self._is_beyond:
            await self._until(is_tidy, disks_bounded.SECONDS_MAX)

    async def _be_quiet(self) -> None:
        """Wait without faults, operators and writers, to see that the cluster changes nothing."""
        if not self.scenario.quiet_seconds:
            return
        end = self.recorder.now() + self.scenario.quiet_seconds
        self.recorder.add(QuiescenceStarted(self.recorder.now()))
        while self.recorder.now() < end:
            await asyncio.sleep(SURVEY_SECONDS)
            await survey(self.eyes)
        self.recorder.add(QuiescenceEnded(self.recorder.now()))

    async def _cut_a_link(self) -> None:
        """Cut one link in some runs, while nothing else is wrong and clients call at both ends."""
        hosts = [] if self._is_beyond else [life.host for life in self.world.lives]
        for cut in plan_cut_alone(self.loop.streams.stream("cut"), hosts, cut_link.CUT_SECONDS):
            for life in self.world.lives:
                if life.host in cut.hosts:
                    self._spawn(life, cut_link.run(life), "caller beside a cut")
            await carry_out([cut], self.world, self.recorder)

    async def _fail_a_disk(self) -> None:
        """Let one disk hang or be slow in some runs, while nothing else is wrong."""
        rng, hosts = self.loop.streams.stream("failing disk"), self.world.hosts
        if failing_disk.is_tolerated(self.world) and rng.random() < failing_disk.PROBABILITY:
            fault = draw_failing_disk(rng, hosts, 0.0, failing_disk.FAULT_SECONDS)
            await failing_disk.run(fault, self.world)

    async def _reboot(self) -> None:
        """With the default replacement delay, reboot one host while nothing else is wrong."""
        if self.scenario.replacement_delay_ms is None and failing_disk.is_tolerated(self.world):
            await reboot.run(self.world, self.loop.streams.stream("reboot"), self._is_well)

    async def _be_strained(self) -> None:
        """After the quiet phase, make the nodes slow and one clock wrong.

        All stay alive and connected.
        """
        if not self.scenario.quiet_seconds:
            return
        rng, hosts = self.loop.streams.stream("strain"), self.world.hosts
        strains = plan_only_timing_faults(rng, hosts, TIMING_FAULTS_SECONDS)
        self.recorder.add(TimingFaultsStarted(self.recorder.now()))
        await carry_out(strains, self.world, self.recorder)
        self.recorder.add(TimingFaultsEnded(self.recorder.now()))

    async def _read_all(self) -> None:
        lives = self.world.lives
        done: set[str] = set()

        async def read(life: NodeIncarnation) -> None:
            await read_all(life)
            done.add(life.name)

        for life in lives:
            self._spawn(life, read(life), "last reader")
        await self._until(lambda: len(done) == len(lives), READ_SECONDS_MAX)
        for life in lives:
            if life.name not in done and not self._is_beyond:
                self.found(
                    f"{life.name} could not read its log to the tail within "
                    f"{READ_SECONDS_MAX:.0f}s, although there are no faults any more"
                )

    def _tell_rule(self) -> None:
        """Record the durability rule that trims must obey.

        By default, records must be in a snapshot and on a disk. Without a repository, they must be
        on the disks of all replicas.
        """
        has_repository = self.scenario.snapshots is not None
        default = DurabilityMode.BALANCED if has_repository else DurabilityMode.REPLICA_SET_ONLY
        mode = self.scenario.durability or default
        rule = DurabilityRule(self.recorder.now(), mode.value, self.world.options.first_replication)
        self.recorder.add(rule)

    def _dump_states(self) -> None:
        for life in self.world.lives:
            for _, store in sorted(
                life.node.partitions.stores().items() if life.node.partitions else []
            ):
                dump_state(self.recorder, life.name, store)

    def _spawn(self, life: NodeIncarnation, client: Coroutine[Any, Any, None], name: str) -> None:
        """Start a client task in the node's process.

        It keeps a reference to the task, which would otherwise be garbage-collected.
        """
        self._clients.append(self.loop.spawn(life.incarnation, client, name))

    async def _until(self, condition: Callable[[], bool], seconds: float) -> bool:
        """Wait for the condition. Returns False after the timeout."""
        deadline = self.recorder.now() + seconds
        while not condition():
            if self.recorder.now() >= deadline:
                return False
            await asyncio.sleep(POLL_SECONDS)
        return True


def _suspects(membership: Membership) -> bool:
    return NodeLiveness.SUSPECT in membership.states.value.values()


def _scenario(streams: RandomStreams) -> Scenario:
    scenario = choose(streams.stream("scenario"))
    scenario = with_replacement_delay(scenario, streams.stream("replacement"))
    if streams.stream("size").random() < MANY_PARTITIONS_PROBABILITY:
        scenario = replace(scenario, partitions=MANY_PARTITIONS)
    if streams.stream("schedules").random() < schedules.PROBABILITY:
        scenario = replace(scenario, has_schedules=True)
    if streams.stream("ingestion").random() < ingestion.PROBABILITY:
        scenario = replace(scenario, has_ingestion=True)
    load = with_limits(choose_load(streams.stream("load")), streams.stream("limits"))
    load = with_moves(load, streams.stream("moves"))
    load = with_batches(load, streams.stream("batches"))
    load = with_fan_outs(load, streams.stream("fan-outs"))
    load = with_retries(load, streams.stream("retries"))
    load = with_failures(load, streams.stream("failures"))
    if scenario.losses in (DataLossKind.NONE, DataLossKind.ROT, DataLossKind.REPLICA):
        load = with_maintenance(load, streams.stream("maintenance"))
    return replace(scenario, load=with_few_slots(load, streams.stream("slots")))


def _setting(streams: RandomStreams, has_streams: bool = False) -> WorldOptions:
    scenario = _scenario(streams)
    if has_streams:
        scenario = replace(scenario, load=with_streams(scenario.load))
    hosts = tuple(f"n{number}" for number in range(1, scenario.hosts + 1))
    formation = None if scenario.grows else choose_formation(hosts, streams.stream("formation"))
    options = WorldOptions(
        hosts, partitions=scenario.partitions, scenario=scenario, formation=formation
    )
    return with_members(options, streams.stream("members"))


def run_seed(options: RunOptions, sink: Sink | None = None, bug: Sequence[Patch] = ()) -> Report:
    """Run one seed of the cluster simulator. `bug` is a mutant of another simulator."""
    if options.mutant is not None and not bug:
        from restate_node.sim.mutants.catalog import MUTANTS  # Only the source tree has them.

        bug = MUTANTS[options.mutant].patches
    limits = LoopOptions(steps_max=options.steps_max, order=options.order)
    run = run_to_end(lambda loop: SimulatedRun(loop, options, sink), options.seed, bug, limits)
    return _report(options, run)


def _report(options: RunOptions, run: SimulatedRun) -> Report:
    history = run.recorder.history
    return Report(
        options.seed,
        tuple(run.findings),
        run.faults,
        tuple(run.timeline.tail(STORY_LINES_MAX)),
        run.loop.log.digest(),
        run.loop.steps,
        run.loop.time(),
        acknowledged=sum(1 for _ in history.of(AppendAcknowledged)),
        patched=len({(e.partition, e.command) for e in history.of(CommandApplied)}),
        swapped=sum(1 for used in history.of(RegisterReturned) if _swapped(used)),
        answered=sum(1 for _ in history.of(InvocationReturned)),
        streams_read=sum(1 for _ in history.of(StreamRead)),
    )


def _swapped(used: RegisterReturned) -> bool:
    return used.operation is not None and used.operation.result is True
