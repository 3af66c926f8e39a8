"""The former leader's side of a handover: ended terms whose attempts still finish their steps.

    a term ends ─▶ `FormerTerms.add` ─▶ answers TakeReports ─▶ all is taken, or the deadline passes

A former term writes nothing and reads no table, so it may outlive the partition's replica. Its
attempts keep their concurrency slots and their memory.

Drives `protocol.invocation.handover`, which describes both sides.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator
from typing import Protocol

from restate_node.cluster.membership import Membership
from restate_node.fabric.router import Reply
from restate_node.protocol.invocation.handover import POLL_S, Answers, HandoverDeadline
from restate_node.protocol.leadership import PartitionLeader
from restate_node.roles.worker.leader.handover.reports import TermReports
from restate_node.runtime.task_center import TaskCenter, TaskKind
from restate_node.runtime.watch import Watch
from restate_node.types.execution.invocations import RawInvocationId
from restate_node.types.ids import GenerationalNodeId, LeaderEpoch, PartitionId
from restate_node.types.messages.fabric import RpcCode, RpcFailure
from restate_node.types.messages.gossip import NodeLiveness
from restate_node.types.messages.handover import (
    NONE_AWAITED,
    KeptRun,
    LateReports,
    LateWrite,
    TakeReports,
)
from restate_node.types.messages.streams import WriteReply, WriteStatus
from restate_node.types.nodes import NodesConfiguration
from restate_node.types.wal import AttemptProgress


class KeptAttempts(Protocol):
    """The interface through which a former term uses its closed invoker."""

    def kept(self) -> list[KeptRun]:
        """The runs whose attempts go on."""
        ...

    def taken(self, invocation: RawInvocationId) -> None:
        """Record that the oldest unstored report of the invocation is no longer on this node."""
        ...

    def write_late(self, late: LateWrite, answer: Callable[[WriteStatus], None]) -> None: ...

    def stop(self, invocation: RawInvocationId) -> None: ...

    def close(self) -> None: ...


class _FormerTerm:
    """The attempts and the unapplied reports of one ended term."""

    def __init__(self, attempts: KeptAttempts, reports: TermReports, now_s: float) -> None:
        self.deadline = HandoverDeadline(now_s)
        self.attempts = attempts
        self.successor: PartitionLeader | None = None
        """The latest announcement in the log, if it follows this term."""
        self._reports = reports
        self._answers = Answers(attempts.kept())

    def unfinished(self) -> set[RawInvocationId]:
        """The invocations that have an attempt or a report here."""
        return {one.invocation for one in (*self.attempts.kept(), *self._reports)}

    def has_gap(self, request: TakeReports) -> bool:
        """Whether the log has lost records that this node has seen applied, as at a forced seal."""
        return request.applied < self._reports.last_applied

    def answer(self, request: TakeReports) -> LateReports:
        """Forget what the new leader has, abort what it does not await, and return what follows."""
        self._forget(self._answers.confirmed(request, self._reports.sequences()))
        running = [run.invocation for run in self.attempts.kept()]
        for invocation in self._answers.unwanted(request, running):
            self.attempts.stop(invocation)
        return self._answers.answer(request, running, self._reports)

    def close(self) -> None:
        """Abort the attempts, and drop the reports."""
        self.attempts.close()
        self._reports.close()

    def _forget(self, count: int) -> None:
        for _ in range(count):
            report = self._reports.take()
            if isinstance(report.content, AttemptProgress):
                self.attempts.taken(report.invocation)


class FormerTerms:
    """The ended terms of a node that have something for their successors."""

    def __init__(
        self,
        membership: Membership,
        nodes: Watch[NodesConfiguration],
        is_held: Watch[bool],
        tasks: TaskCenter,
        is_behind: Callable[[PartitionId], bool],
    ) -> None:
        """`is_held` says whether the cluster is on hold, and `is_behind` whether this node's
        replica knows of records that it has not applied.
        """
        self._is_behind = is_behind
        self._membership = membership
        self._nodes = nodes
        self._is_held = is_held
        self._tasks = tasks
        self._now_s: Callable[[], float] = asyncio.get_running_loop().time
        self._terms: dict[tuple[PartitionId, LeaderEpoch], _FormerTerm] = {}

    def __bool__(self) -> bool:
        return bool(self._terms)

    def __iter__(self) -> Iterator[KeptAttempts]:
        return (term.attempts for term in self._terms.values())

    def count_unfinished(self) -> int:
        """The number of invocations whose steps may repeat if this node ends now."""
        return sum(len(term.unfinished()) for term in self._terms.values())

    def partitions(self) -> tuple[PartitionId, ...]:
        """The partitions whose next move would repeat a step."""
        return tuple(partition for (partition, _), one in self._terms.items() if one.unfinished())

    def may_ask(self, node: GenerationalNodeId) -> bool:
        """Whether a new leader should wait for the answer of this former leader."""
        membership, entry = self._membership, self._nodes.value.node(node.id)
        return (
            entry is not None
            and entry.current_generation == node
            and membership.state_of(node.id) in (NodeLiveness.ALIVE, NodeLiveness.FAILING_OVER)
            and node.id not in membership.demoted.value
        )

    def add(self, partition: PartitionId, attempts: KeptAttempts, reports: TermReports) -> None:
        """Keep the attempts and the reports of a term that has just ended."""
        key = partition, reports.term.epoch
        self._terms[key] = _FormerTerm(attempts, reports, self._now_s())
        name, watching = f"former term of partition {partition}", self._watch(*key)
        self._tasks.spawn(TaskKind.PARTITION_PROCESSOR, name, watching, lambda _: self._close(*key))

    def announced(self, partition: PartitionId, leader: PartitionLeader) -> None:
        """Record an announcement that this node has read in a partition's log."""
        for (number, epoch), term in self._terms.items():
            if number == partition and epoch < leader.epoch:
                term.successor = leader

    def answer(self, request: TakeReports) -> LateReports:
        """Answer the new leader. Raises RpcFailure if the term has nothing more."""
        key = request.partition, request.epoch
        term = self._terms.get(key)
        if term is None or request.awaited == NONE_AWAITED or term.has_gap(request):
            self._close(*key)
            raise RpcFailure(RpcCode.NOT_READY, f"this node has nothing of epoch {request.epoch}")
        term.deadline.asked(self._now_s())
        return term.answer(request)

    def write_stream(self, late: LateWrite, reply: Reply) -> None:
        """Add a write to the reports, and reply when the new leader has it. Raises RpcFailure."""
        if (term := self._terms.get((late.request.partition, late.epoch))) is None:
            raise RpcFailure(RpcCode.NOT_READY, f"this node has nothing of epoch {late.epoch}")
        term.attempts.write_late(late, lambda status: reply(WriteReply(status)))

    async def _watch(self, partition: PartitionId, epoch: LeaderEpoch) -> None:
        """Return when the term should be closed."""
        while (term := self._terms.get((partition, epoch))) is not None:
            leader, now_s = self._membership.leaders.value.get(partition), self._now_s()
            if leader is not None and leader.epoch > epoch:
                term.deadline.saw_leader(leader.epoch, now_s)
            elif term.successor and term.successor.node in self._membership.alive.value:
                term.deadline.saw_candidate(term.successor.epoch, now_s)
            elif term.successor is None and self._is_behind(partition):
                term.deadline.extend(now_s)
            # On hold no handler may run, and no new leader asks a demoted node.
            is_barred = self._is_held.value or self._membership.is_demoted
            is_needless = not term.deadline.is_asked and not term.unfinished()
            if is_barred or is_needless or term.deadline.has_passed(now_s):
                return
            await asyncio.sleep(POLL_S)

    def _close(self, partition: PartitionId, epoch: LeaderEpoch) -> None:
        if (term := self._terms.pop((partition, epoch), None)) is not None:
            term.close()
