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
from restate_node.runtime.ports import Clock
from restate_node.types.ids import GenerationalNodeId, PartitionId
from restate_node.types.messages.fabric import RpcFailure
from restate_node.types.messages.processors import Assignment, ControlProcessors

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
        """Forget processes that have ended."""
        self._workers = {node: worker for node, worker in self._workers.items() if node in alive}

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
