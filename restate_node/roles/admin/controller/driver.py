"""The cluster controller: observes the cluster, and carries out what
`protocol.controller.placement` decides.

    partition table, nodes ─┐                          ┌─▶ epoch metadata (compare-and-swap)
    living nodes ───────────┤─▶ view ─▶ plan ─▶ decide ┤
    processors' states ─────┤                          └─▶ ControlProcessors to worker nodes
    epoch metadata, targets ┘

Every admin node runs one. `protocol.controller.election` decides which is *the* controller, and the
others do nothing. For a moment, two nodes may act as controller. Versions guard what they write,
and if both order worker nodes to lead a partition, the worst effect is another epoch. A controller
remembers the leaders that it appointed; a new controller learns them from the processors that lead.

Appointing a leader needs no metadata store, so leaders move even while writes must wait. The
controller waits a moment for an appointed node before it appoints another one, because processors
of a new partition report one after the other. If a living node misses a poll, its last report
counts: only the failure detector declares nodes dead.

Invariants: when nothing changes, the controller writes nothing and sends nothing; every decision
that took effect is logged and kept in `events` with its reason.

Driven by its own task, woken by the watches of the cache, the failure detector and the collector. A
second task finds the changes that operators have made to epoch metadata.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Collection, Iterator
from math import inf
from typing import Final

import msgspec
import structlog

from restate_node.cluster.metadata.cache import MetadataCache
from restate_node.cluster.metadata.client import MetadataClient
from restate_node.cluster.metadata.errors import MetadataError
from restate_node.fabric.fabric import Fabric
from restate_node.protocol.controller import cluster_view
from restate_node.protocol.controller.absences import GRACE_S, Absences
from restate_node.protocol.controller.cluster_view import ClusterView, ProcessorMode
from restate_node.protocol.controller.election import MinorityGuard, controller_of, rest_s
from restate_node.protocol.controller.initial_placement import why_wait
from restate_node.protocol.controller.leaders import AppointLeader
from restate_node.protocol.controller.placement import (
    Decision,
    plan,
    unplaceable,
)
from restate_node.protocol.controller.replica_sets import latest_set
from restate_node.protocol.gossip.time import PauseAwareClock
from restate_node.roles.admin.controller.assignments import AssignmentSender
from restate_node.roles.admin.controller.cluster_state import AliveNode, ClusterStateCollector
from restate_node.roles.admin.controller.decision_log import (
    chosen_nodes,
    describe,
    partition_alternatives,
    partition_inputs,
)
from restate_node.roles.admin.controller.epochs import EpochCache, Placement
from restate_node.roles.admin.controller.liveness import Liveness
from restate_node.runtime.ports import Clock
from restate_node.runtime.task_center import TaskCenter, TaskKind
from restate_node.runtime.waiters import wait_at_most
from restate_node.runtime.watch import Watch, first_change, revisions
from restate_node.types.cluster.decision_events import DECISION_EVENTS_MAX, DecisionEvent
from restate_node.types.ids import (
    GenerationalNodeId,
    PartitionId,
    PlainNodeId,
)
from restate_node.types.messages.processors import (
    Assignment,
    DetailedRunMode,
    ProcessorStatus,
    ReplayStatus,
    RunMode,
)
from restate_node.types.nodes import Role
from restate_node.types.options.worker import WorkerOptions

logger = structlog.get_logger(__name__)

REREAD_S: Final = 10.0
"""Operators change epoch metadata, too, and need not notify the controller."""
POLL_S: Final = 1.0
POLL_UNSETTLED_S: Final = 0.2
HURRY_S: Final = 10.0
"""How long after a change the worker nodes are asked more often than every heartbeat."""
RETRY_S: Final = 0.2
APPOINTMENT_GRACE_S: Final = 1.0
"""How long a partition without a leader waits for the appointed one."""
TAKEOVER_GRACE_S: Final = 10.0
"""How long an appointed node may take while the former leader still works: a busy one is slow."""
STEADY_AFTER_S: Final = 10.0
"""Leaders move for the load this long after a change of nodes, and for a pin after a pause."""
OUTDATED_READ_S: Final = 0.5
HEAR_ALL_S: Final = 3.0
"""How long a new controller waits for the first report of every living worker node."""
FOUND_WITHIN_S: Final = 5.0
"""How long the first placement waits for configured nodes that have not joined yet."""
REPORT_AGE_MAX_S: Final = 10.0
"""How long the last report of a living node counts if it does not answer. It covers a fault of five
seconds, the pauses of retransmissions after it, and the wait for the next poll.
"""

_MODES: Final = {
    DetailedRunMode.CANDIDATE: ProcessorMode.CANDIDATE,
    DetailedRunMode.BECOMING_LEADER: ProcessorMode.CANDIDATE,
    DetailedRunMode.LEADER: ProcessorMode.LEADER,
    DetailedRunMode.FOLLOWER: ProcessorMode.FOLLOWER,
}


class NotController(Exception):
    """Another admin node is the controller."""


class ControllerEvent(msgspec.Struct, frozen=True):
    """One decision about a partition that took effect."""

    partition: PartitionId
    event: DecisionEvent


class _Target(msgspec.Struct, frozen=True):
    """The node that should lead a partition, and when it was appointed unless it led already."""

    node: GenerationalNodeId
    since: float = -inf


class _Report(msgspec.Struct, frozen=True):
    """The last report of a node, and when it came (pause-aware)."""

    entry: AliveNode
    at: float


class Controller:
    """Places partitions and appoints leaders while this node is the controller."""

    def __init__(
        self,
        me: GenerationalNodeId,
        metadata: MetadataCache,
        liveness: Liveness,
        collector: ClusterStateCollector,
        store: MetadataClient,
        fabric: Fabric,
        clock: Clock,
        *,
        enabled: bool = True,
        nodes_expected: int = 1,
        options: Watch[WorkerOptions] | None = None,
    ) -> None:
        """`nodes_expected`: the number of configured nodes; the first placement waits for them."""
        self._me = me
        self._metadata = metadata
        self._liveness = liveness
        self._collector = collector
        self._clock = clock
        self._enabled = enabled
        self._nodes_expected = nodes_expected
        self._again = Watch(None)
        self._epochs = EpochCache(store, clock)
        self._instructions = AssignmentSender(fabric, clock, self._again.touch)
        self._targets: dict[PartitionId, _Target] = {}
        self._options: Watch[WorkerOptions] = options or Watch(WorkerOptions())
        self._absences = Absences()
        self._living: frozenset[PlainNodeId] = frozenset()
        self._living_since = 0.0
        self._reports: dict[GenerationalNodeId, _Report] = {}
        self._report_time = PauseAwareClock(POLL_S, clock.monotonic())
        """A controller that was paused must not blame the nodes for the age of their reports."""
        self._paused_at = -inf
        self._read_outdated_at = 0.0
        self._hurry_until = 0.0
        self._hurried_at = 0.0
        self._hear_until = 0.0
        self._found_until = 0.0
        self._founding: str | None = None
        self._settled = True
        self._minority = MinorityGuard()
        self._homeless: list[PartitionId] = []
        self._unlogged: dict[str, list[tuple[PartitionId, str]]] = {}
        """Decisions of the present step by their reason."""
        self._decided_on: ClusterView | None = None
        self._plan: list[Decision] = []
        self.is_controller = False
        self.events: deque[ControllerEvent] = deque(maxlen=DECISION_EVENTS_MAX)

    def start(self, tasks: TaskCenter) -> None:
        """Start the tasks, which act only while this node is the controller."""
        tasks.spawn(TaskKind.ADMIN, "controller", self._run())
        tasks.spawn(TaskKind.ADMIN, "epoch metadata", self._reread())

    async def resync(self, partitions: Collection[PartitionId]) -> None:
        """Read the epoch metadata that an operator changed. Raises NotController,
        MetadataUnavailable."""
        if not self.is_controller:
            raise NotController("Not the cluster controller leader")
        known = self._metadata.partition_table.value.partitions
        await self._epochs.read([p for p in partitions if p in known])
        self._again.touch()

    def events_of(self, partition: PartitionId) -> list[DecisionEvent]:
        """This node's decisions about a partition, oldest first."""
        return [kept.event for kept in self.events if kept.partition == partition]

    def expected_back(self) -> dict[PlainNodeId, float]:
        """The worker nodes that are down, and for how many more seconds they keep replicas."""
        return self._absences.expected_back(self._options.value, self._clock.monotonic())

    def awaited(self) -> dict[PlainNodeId, float]:
        """Those of `expected_back` that have replicas. Only the controller knows any."""
        placed = {node for epoch in self._epochs.metadata().values() for node in latest_set(epoch)}
        return {node: left_s for node, left_s in self.expected_back().items() if node in placed}

    @property
    def instructions_sent(self) -> int:
        """The number of messages sent to worker nodes so far."""
        return self._instructions.sent_count

    # ------------------------------------------------------------ turn

    async def _run(self) -> None:
        """Cancellation may come between any two steps: each is safe to leave out or to repeat."""
        watches = (
            self._metadata.nodes,
            self._metadata.partition_table,
            self._liveness.alive,
            self._liveness.disks,
            self._collector.state,
            self._again,
        )
        while True:
            seen = revisions(*watches)
            self._notice_lives()
            await self._take_turn()
            if self.is_controller:
                await self._step_safely()
                await asyncio.sleep(self._rest_s())
            await wait_at_most(POLL_S if self._settled else POLL_UNSETTLED_S, first_change(*seen))

    def _rest_s(self) -> float:
        """A single node appoints its first leaders without a pause: no other reports can come."""
        if not self._targets and len(self._metadata.nodes.value.all_nodes()) == 1:
            return 0
        return rest_s(self._metadata.partition_table.value)

    async def _take_turn(self) -> None:
        """A new controller decides nothing before all nodes were asked for their state."""
        mine = self._is_my_turn()
        if mine == self.is_controller:
            return
        self.is_controller = mine
        self._epochs.forget()
        self._instructions.keep_only(())
        self._targets = {}
        self._reports = {}
        self._settled = True
        logger.info("controller started" if mine else "controller stopped", node=str(self._me))
        if mine:
            await self._collector.settled()
            self._begin()

    def _begin(self) -> None:
        now = self._clock.monotonic()
        self._hurry_until = now + HURRY_S
        self._hear_until = now + HEAR_ALL_S
        self._found_until = now + FOUND_WITHIN_S
        self._living_since = now
        self._report_time.step(now)  # The time before its turn was no pause.

    def _is_my_turn(self) -> bool:
        alive, disks = self._liveness.alive.value, self._liveness.disks.value
        return self._enabled and controller_of(self._metadata.nodes.value, alive, disks) == self._me

    # ------------------------------------------------------------ one poll

    async def _step_safely(self) -> None:
        try:
            await self._step()
        except MetadataError as error:
            self._settled = False
            logger.info("controller waiting for the metadata store", reason=str(error))
            await asyncio.sleep(RETRY_S)
        self._log_decisions()

    async def _step(self) -> None:
        table = self._metadata.partition_table.value.partitions
        if unread := self._epochs.unread(table):
            await self._epochs.read(unread)
        # A node that started before this point may be the new controller, or a leader that has not
        # reported yet. So check again, and then decide without awaiting.
        self._notice_lives()
        self._hear_reports()
        if self._abstains() or not self._is_my_turn() or self._is_unheard():
            self._settled = False
            self._hurry_collector()
            return
        placements = self._decide()
        written = await self._epochs.commit(placements, self._record)
        if await self._read_outdated() or written:
            self._again.touch()

    def _abstains(self) -> bool:
        nodes, now = self._metadata.nodes.value, self._clock.monotonic()
        states, silent_ms = self._liveness.states.value, self._collector.silent_ms
        if abstains := self._minority.must_abstain(nodes, states, silent_ms, now):
            self._targets, self._hear_until = {}, now + HEAR_ALL_S
        return abstains

    def _decide(self) -> list[Placement]:
        """Appoint leaders and instruct worker nodes. Returns the placements that must be
        written.
        """
        self._adopt_leaders()
        view = self._view()
        if view != self._decided_on:
            self._decided_on, self._plan = view, plan(view)
        if self._is_founding(view):
            self._settled = False
            return []
        appointments: dict[PartitionId, AppointLeader] = {}
        placements: list[Placement] = []
        for decision in self._plan:
            if isinstance(decision, AppointLeader):
                appointments[decision.partition] = decision
            elif self._epochs.known(decision.partition) is not None:
                placements.append(decision)
        for appointment in appointments.values():
            self._appoint(appointment)
        is_instructed = self._instruct(view)
        self._settled = is_instructed and not placements and not _is_moving(view)
        self._hurry_collector()
        self._warn_of_homeless(unplaceable(view))
        return placements

    async def _reread(self) -> None:
        """Read all epoch metadata in rounds, until cancelled. No decision waits for a round: with
        many partitions and a slow store it takes minutes.
        """
        while True:
            await asyncio.sleep(REREAD_S)
            table = self._metadata.partition_table.value.partitions
            try:
                if self.is_controller and await self._epochs.read(table):
                    self._again.touch()
            except MetadataError as error:
                logger.info("controller waiting for the metadata store", reason=str(error))

    async def _read_outdated(self) -> bool:
        """Read the epoch metadata that is known to be outdated. True if anything is new."""
        now = self._clock.monotonic()
        table = self._metadata.partition_table.value.partitions
        outdated = self._epochs.outdated.union(self._reported_newer()).intersection(table)
        if not outdated or now - self._read_outdated_at < OUTDATED_READ_S:
            return False
        self._read_outdated_at = now
        return await self._epochs.read(outdated)

    def _reported_newer(self) -> Iterator[PartitionId]:
        """Partitions of which some processor has seen a later epoch."""
        epochs = self._epochs.metadata()
        for _, status in self._statuses():
            known = epochs.get(status.partition)
            if known is not None and (status.observed_epoch or 0) > known.epoch:
                yield status.partition

    # ------------------------------------------------------------ what is known

    def _view(self) -> ClusterView:
        now, expected_back = self._clock.monotonic(), frozenset(self.expected_back())
        return ClusterView(
            nodes=self._metadata.nodes.value,
            table=self._metadata.partition_table.value,
            epochs=self._epochs.metadata(),
            alive=self._liveness.alive.value,
            processors={
                (node.id, status.partition): _judged(status) for node, status in self._statuses()
            },
            targets={partition: target.node.id for partition, target in self._targets.items()},
            expected_back=expected_back,
            in_grace=expected_back.intersection(self._absences.shorter_than(GRACE_S, now)),
            unused_stores=frozenset(
                (n.id, p) for n, report in self._reports.items() for p in report.entry.unused_stores
            ),
            unreported=self._living.difference(node.id for node in self._reports),
            full=frozenset(
                n.id for n, report in self._reports.items() if report.entry.disk_is_full
            ),
            failing=self._liveness.disks.value.failing,
            steady=now - self._living_since >= STEADY_AFTER_S,
            was_paused=now - self._paused_at < STEADY_AFTER_S,
        )

    def _statuses(self) -> Iterator[tuple[GenerationalNodeId, ProcessorStatus]]:
        """The processors of living nodes. The last report of a dead node is outdated."""
        alive = self._liveness.alive.value
        for node, report in self._reports.items():
            if node in alive:
                for status in report.entry.processors.values():
                    yield node, status

    def _hear_reports(self) -> None:
        if self._report_time.step(monotonic := self._clock.monotonic()):
            # During its pause, the others may have replaced it.
            self._living_since = self._paused_at = monotonic
        now = self._report_time.at(monotonic)
        alive = self._liveness.alive.value
        for entry in self._collector.state.value.alive():
            self._reports[entry.node] = _Report(entry, now)
        self._reports = {node: report for node, report in self._reports.items() if node in alive}
        for node, report in list(self._reports.items()):
            if now - report.at >= REPORT_AGE_MAX_S:
                logger.info("living node does not answer the controller", node=str(node))
                del self._reports[node]

    def _is_unheard(self) -> bool:
        """True while a living worker node has not reported yet. It may lead partitions, and a
        decision now would depose it.
        """
        if self._clock.monotonic() >= self._hear_until:
            return False
        workers = self._metadata.nodes.value.with_role(Role.WORKER)
        lives = {worker.current_generation for worker in workers}
        return not lives.intersection(self._liveness.alive.value).issubset(self._reports)

    def _is_founding(self, view: ClusterView) -> bool:
        """True while the first placement waits for configured nodes: partitions that are placed now
        would move when the next node joins."""
        if self._clock.monotonic() >= self._found_until:
            return False
        reason = why_wait(view, self._nodes_expected)
        if reason is not None and reason != self._founding:
            log = logger.info if self._founding is None else logger.debug  # a short log of a start
            log("first placement waits", reason=reason)
        self._founding = reason
        return reason is not None

    def _notice_lives(self) -> None:
        living = frozenset(node.id for node in self._liveness.alive.value)
        now, workers = self._clock.monotonic(), self._metadata.nodes.value.with_role(Role.WORKER)
        self._absences.note((worker.id for worker in workers if worker.id not in living), now)
        if living == self._living:
            return
        self._hurry_until = now + HURRY_S
        self._living = living
        self._living_since = now
        self._instructions.keep_only(self._liveness.alive.value)

    # ------------------------------------------------------------ leaders

    def _appoint(self, decision: AppointLeader) -> None:
        node = self._life_of(decision.node)
        present = self._targets.get(decision.partition)
        if node is None or (present is not None and present.node == node):
            return
        if self._has_grace(decision.partition, APPOINTMENT_GRACE_S):
            return
        self._targets[decision.partition] = _Target(node, self._clock.monotonic())
        self._record(decision)

    def _adopt_leaders(self) -> None:
        """Adopt a working leader as target if the target does not lead, or is an older generation
        of the same node.
        """
        leading: dict[PartitionId, list[tuple[int, GenerationalNodeId]]] = {}
        for node, status in self._statuses():
            if _MODES[status.detailed_mode] is not ProcessorMode.FOLLOWER:
                claim = (status.observed_epoch or 0, node)
                leading.setdefault(status.partition, []).append(claim)
        for partition, claims in leading.items():
            if self._has_grace(partition, TAKEOVER_GRACE_S):
                continue
            target = self._targets.get(partition)
            if target is None or all(node != target.node for _, node in claims):
                self._targets[partition] = _Target(max(claims)[1])

    def _has_grace(self, partition: PartitionId, grace_s: float) -> bool:
        """Whether a node was appointed recently and can still take over. A node that has died or
        lost its replica never will, and the partition would wait for it in vain.
        """
        target, known = self._targets.get(partition), self._epochs.known(partition)
        if target is None or self._clock.monotonic() - target.since >= grace_s:
            return False
        epoch = None if known is None else known.metadata
        is_removed = epoch is not None and target.node.id not in epoch.replicas
        return target.node in self._liveness.alive.value and not is_removed

    def _life_of(self, node: PlainNodeId) -> GenerationalNodeId | None:
        return next((life for life in self._liveness.alive.value if life.id == node), None)

    # ------------------------------------------------------------ worker nodes

    def _instruct(self, view: ClusterView) -> bool:
        """Send every living worker node its new assignments. False if a worker node has not
        confirmed or does not follow them yet.
        """
        assignments = self._assignments(view)
        concerned = view.partitions_by_node()
        settled = True
        for worker in view.nodes.with_role(Role.WORKER):
            life = worker.current_generation
            if life not in view.alive:
                continue
            wanted = {p: assignments[p] for p in concerned.get(life.id, ()) if p in assignments}
            doubted = {p for p, a in wanted.items() if _is_doubtful(view, life, a)}
            is_instructed = self._instructions.instruct(life, wanted, doubted)
            settled = settled and is_instructed and not doubted
        return settled

    def _assignments(self, view: ClusterView) -> dict[PartitionId, Assignment]:
        made: dict[PartitionId, Assignment] = {}
        for partition in view.partitions():
            known = self._epochs.known(partition)
            if known is not None and known.metadata is not None:
                target = self._targets.get(partition)
                leader = None if target is None else target.node
                made[partition] = Assignment(partition, known.blob, leader)
        return made

    def _hurry_collector(self) -> None:
        """While changes are under way, ask the worker nodes often, for at most `HURRY_S`."""
        now = self._clock.monotonic()
        if self._settled or now >= self._hurry_until:
            return
        if now - self._hurried_at >= POLL_UNSETTLED_S:
            self._hurried_at = now
            self._collector.hurry()

    # ------------------------------------------------------------ events and logs

    def _record(self, decision: Decision) -> None:
        assert self._decided_on is not None, "a decision comes from a view"
        self._hurry_until = self._clock.monotonic() + HURRY_S
        view, partition, text = self._decided_on, decision.partition, describe(decision)
        event = DecisionEvent(
            at_ms=self._clock.unix_ms(),
            decision=text,
            reason=decision.reason,
            inputs=partition_inputs(view, partition),
            alternatives=partition_alternatives(view, partition, chosen_nodes(decision, view)),
        )
        self.events.append(ControllerEvent(partition, event))
        self._unlogged.setdefault(decision.reason, []).append((partition, text))

    def _log_decisions(self) -> None:
        """One line for each reason, with one example; `restatectl why` shows the others."""
        for reason, decisions in self._unlogged.items():
            partition, text = decisions[0]
            others = {"other_partitions": len(decisions) - 1} if len(decisions) > 1 else {}
            logger.info(
                "controller decision", partition=partition, decision=text, reason=reason, **others
            )
        self._unlogged.clear()

    def _warn_of_homeless(self, homeless: list[PartitionId]) -> None:
        if homeless and homeless != self._homeless:
            logger.warning(
                "partitions cannot be placed: start more workers or lower partition replication",
                partitions=len(homeless),
                first=homeless[0],
            )
        self._homeless = homeless


def _judged(status: ProcessorStatus) -> cluster_view.ProcessorReport:
    return cluster_view.ProcessorReport(
        mode=_MODES[status.detailed_mode],
        is_wanted=status.planned_mode is RunMode.LEADER,
        replay_active=status.replay_status is ReplayStatus.ACTIVE,
    )


def _leads(view: ClusterView, node: PlainNodeId, partition: PartitionId) -> bool:
    status = view.status(node, partition)
    return status is not None and status.mode is not ProcessorMode.FOLLOWER


def _is_doubtful(view: ClusterView, life: GenerationalNodeId, assignment: Assignment) -> bool:
    """The worker node's report differs from its assignment. Another node may have sent it other
    orders, while it knew no other admin node and acted as controller.
    """
    partition = assignment.partition
    status = view.status(life.id, partition)
    if (status is not None) != (life.id in view.epochs[partition].replicas):
        return True
    should_lead = assignment.target_leader == life
    if status is not None and status.is_wanted != should_lead:
        return True
    return should_lead and not _leads(view, life.id, partition)


def _is_moving(view: ClusterView) -> bool:
    return any(epoch.next is not None for epoch in view.epochs.values())
