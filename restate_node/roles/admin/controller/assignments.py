"""Sends assignments to worker nodes, and repeats them if a worker node does not follow them.

    wanted assignments ─┐                    ┌─▶ ControlProcessors, one message at a time per node
    sent so far ────────┴─▶ the difference ──┘        │ accepted: sent     failed: again, soon

A worker node that hangs must not delay another one. So nothing here waits: the answers to messages
come as callbacks. Assignments are idempotent, so they are repeated if a worker node reports a
different state.

Invariants: at most one message to each process of a worker node is under way; a new process gets
all its assignments; when all worker nodes have accepted and follow theirs, nothing is sent.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass, field
from typing import Final

import msgspec
import structlog

from restate_node.fabric.fabric import Fabric
from restate_node.protocol.controller.cluster_view import ClusterView, ProcessorMode
from restate_node.roles.admin.controller.epochs import EpochCache
from restate_node.runtime.ports import Clock
from restate_node.types.ids import GenerationalNodeId, PartitionId, PlainNodeId
from restate_node.types.messages.fabric import RpcFailure
from restate_node.types.messages.processors import Assignment, ControlProcessors
from restate_node.types.nodes import Role

logger = structlog.get_logger(__name__)

INSTRUCT_TIMEOUT_S: Final = 2.0
RETRY_S: Final = 0.2
REMIND_S: Final = 1.5
"""How long a worker node may take until its report agrees with an assignment."""
ASSIGNMENTS_MAX: Final = 512
"""The most assignments in one message. Later messages carry the rest."""


@dataclass(slots=True)
class _Worker:
    """The assignments that one generation of a worker node has accepted."""

    instructed: dict[PartitionId, Assignment] = field(default_factory=dict[PartitionId, Assignment])
    instructed_at: dict[PartitionId, float] = field(default_factory=dict[PartitionId, float])
    under_way: bool = False
    failed_at: float | None = None


class AssignmentSender:
    """Sends assignments to all worker nodes. `on_answer` is called after every answer."""

    def __init__(self, fabric: Fabric, clock: Clock, on_answer: Callable[[], None]) -> None:
        self._fabric = fabric
        self._clock = clock
        self._on_answer = on_answer
        self._workers: dict[GenerationalNodeId, _Worker] = {}
        self.sent_count = 0

    def keep_only(self, alive: Collection[GenerationalNodeId]) -> None:
        """Forget the assignments of all node generations that are not in `alive`."""
        self._workers = {node: worker for node, worker in self._workers.items() if node in alive}

    def instruct_all(
        self, view: ClusterView, assignments: Mapping[PartitionId, Assignment]
    ) -> bool:
        """Send every living worker node its new assignments.

        Returns False if any worker node has not yet confirmed its assignments, or does not follow
        them.
        """
        concerned = view.partitions_by_node()
        settled = True
        for worker in view.nodes.with_role(Role.WORKER):
            life = worker.current_generation
            if life not in view.alive:
                continue
            wanted = {p: assignments[p] for p in concerned.get(life.id, ()) if p in assignments}
            doubted = {p for p, a in wanted.items() if _is_doubtful(view, life, a)}
            is_instructed = self.instruct(life, wanted, doubted)
            settled = settled and is_instructed and not doubted
        return settled

    def instruct(
        self,
        node: GenerationalNodeId,
        wanted: Mapping[PartitionId, Assignment],
        doubted: Collection[PartitionId],
    ) -> bool:
        """Send the assignments that the worker node lacks. False while it has not accepted all."""
        worker = self._workers.setdefault(node, _Worker())
        now = self._clock.monotonic()
        due = [
            assignment
            for partition, assignment in wanted.items()
            if worker.instructed.get(partition) != assignment
            or (partition in doubted and now - worker.instructed_at[partition] >= REMIND_S)
        ]
        if not due:
            return True
        pausing = worker.failed_at is not None and now - worker.failed_at < RETRY_S
        if not worker.under_way and not pausing:
            self._send(node, worker, due[:ASSIGNMENTS_MAX])
        return False

    def _send(self, node: GenerationalNodeId, worker: _Worker, due: list[Assignment]) -> None:
        worker.under_way = True
        self.sent_count += 1

        def answered(answer: msgspec.Struct | RpcFailure) -> None:
            worker.under_way = False
            now = self._clock.monotonic()
            if isinstance(answer, RpcFailure):
                worker.failed_at = now
                logger.debug("worker instruction failed", node=str(node), reason=str(answer))
            else:
                worker.failed_at = None
                for assignment in due:
                    worker.instructed[assignment.partition] = assignment
                    worker.instructed_at[assignment.partition] = now
            self._on_answer()

        self._fabric.submit(node, ControlProcessors(due), answered, timeout_s=INSTRUCT_TIMEOUT_S)


def assignments_of(
    view: ClusterView, epochs: EpochCache, leaders: Mapping[PartitionId, GenerationalNodeId]
) -> dict[PartitionId, Assignment]:
    """The assignment of each partition that has epoch metadata."""
    made: dict[PartitionId, Assignment] = {}
    for partition in view.partitions():
        known = epochs.known(partition)
        if known is not None and known.metadata is not None:
            made[partition] = Assignment(partition, known.blob, leaders.get(partition))
    return made


def _leads(view: ClusterView, node: PlainNodeId, partition: PartitionId) -> bool:
    status = view.status(node, partition)
    return status is not None and status.mode is not ProcessorMode.FOLLOWER


def _is_doubtful(view: ClusterView, life: GenerationalNodeId, assignment: Assignment) -> bool:
    """Whether the worker node's report differs from its assignment.

    That can happen if another admin node was isolated, acted as controller, and sent other
    assignments.
    """
    partition = assignment.partition
    status = view.status(life.id, partition)
    if (status is not None) != (life.id in view.epochs[partition].replicas):
        return True
    should_lead = assignment.target_leader == life
    if status is not None and status.is_wanted != should_lead:
        return True
    return should_lead and not _leads(view, life.id, partition)
