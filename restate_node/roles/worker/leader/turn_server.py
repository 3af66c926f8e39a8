"""Counts the jobs of other partitions against the limits of the tasks whose scope is here.

Each such job has a task here, which takes its place in the `JobPacer` as the run of a local job
does. `roles.worker.invoker.turn_client` is the other side.

The turns are in memory. Their holders keep a request open, so they turn to the next leader as soon
as it is known, and that leader starts no job before it has heard them (`job_pacer.RECOVERY_MS`).
"""

from __future__ import annotations

import asyncio
from dataclasses import dataclass
from functools import partial
from typing import Final

from restate_node.fabric.router import Reply
from restate_node.protocol.partition.rows.invocation_table import read_invocation
from restate_node.protocol.workers.leases import DEAD_NODE_LEASE_S
from restate_node.roles.worker.invoker.context import RunContext
from restate_node.runtime.task_center import TaskKind
from restate_node.types.execution.invocations import RawInvocationId
from restate_node.types.messages.fabric import RpcCode, RpcFailure
from restate_node.types.messages.turns import ReportTurn, TurnReply, TurnState

ANSWER_S: Final = 2.0
"""How long a request stays open, if its job gets no turn meanwhile."""
WAITING_EXPIRY_S: Final = 2 * ANSWER_S
HELD_EXPIRY_S: Final = DEAD_NODE_LEASE_S + 2 * ANSWER_S
"""How long a turn lasts without a report. A worker may run the job until its lease ends."""


@dataclass(slots=True)
class _Turn:
    report: ReportTurn
    """The latest report."""
    task: asyncio.Task[None] | None = None
    is_granted: bool = False
    reply: Reply | None = None
    """Answers the open request."""
    timer: asyncio.TimerHandle | None = None


class TurnServer:
    """The turns that one leadership term gives to the jobs that lack their task's scope."""

    def __init__(self, context: RunContext) -> None:
        self._context = context
        self._turns: dict[RawInvocationId, _Turn] = {}

    def take(self, report: ReportTurn, reply: Reply) -> None:
        """Handle a report, and answer it now or later."""
        turn = self._turns.get(report.invocation)
        is_known = turn is not None and turn.report.number == report.number
        if report.state is TurnState.ENDED:
            if turn is not None and is_known:
                self._end(turn)
            reply(TurnReply())
            return
        if report.state is TurnState.WAITING and self._is_duplicate(report):
            reply(TurnReply(is_duplicate=True))
            return
        if turn is None or not is_known:
            turn = self._replace(turn, report)
        self._answer(turn)  # Its sender has given up the former request.
        turn.report, turn.reply = report, reply
        self._set_timer(turn, ANSWER_S, answers=True)
        if report.state is TurnState.STARTED:
            self._context.pacer.reached_worker(turn.task)
        elif report.state is TurnState.WAITING and turn.is_granted:
            self._answer(turn)

    def close(self, reason: str) -> None:
        """Fail the open requests, whose senders then ask the next leader."""
        for turn in list(self._turns.values()):
            if turn.reply is not None:
                turn.reply(RpcFailure(RpcCode.CONNECTION_LOST, reason))
                turn.reply = None
            self._end(turn)

    def _is_duplicate(self, report: ReportTurn) -> bool:
        if report.same_key is None:
            return False
        other = read_invocation(self._context.store, report.same_key)
        return other is not None and other.holds_key(self._context.clock.unix_ms())

    def _replace(self, former: _Turn | None, report: ReportTurn) -> _Turn:
        turn = _Turn(report)
        # The new task begins before the former one has ended, so no other job gets in between.
        turn.task = self._context.tasks.spawn(
            TaskKind.PARTITION_PROCESSOR, "turn of a job", self._hold(turn)
        )
        if former is not None:
            self._end(former)
        self._turns[report.invocation] = turn
        return turn

    async def _hold(self, turn: _Turn) -> None:
        report, pacer = turn.report, self._context.pacer
        if report.state is TurnState.WAITING:
            schema = self._context.services.schema
            await schema.until(lambda known: known.version >= report.schema_version)
            await pacer.wait_for_turn(report.scope, is_running=False)
            turn.is_granted = True
            self._answer(turn)
        else:
            pacer.note_inherited(report.scope)
        await self._context.loop.create_future()

    def _answer(self, turn: _Turn) -> None:
        if (reply := turn.reply) is None:
            return
        turn.reply, is_waiting = None, turn.report.state is TurnState.WAITING
        self._set_timer(turn, WAITING_EXPIRY_S if is_waiting else HELD_EXPIRY_S, answers=False)
        limit = self._context.pacer.cause_of_wait(turn.task, turn.report.scope)
        reply(TurnReply(turn.is_granted, limit or ""))

    def _set_timer(self, turn: _Turn, after_s: float, *, answers: bool) -> None:
        if turn.timer is not None:
            turn.timer.cancel()
        action = partial(self._answer if answers else self._end, turn)
        turn.timer = self._context.loop.call_later(after_s, action)

    def _end(self, turn: _Turn) -> None:
        turn.is_granted = False
        self._answer(turn)
        for pending in (turn.timer, turn.task):
            if pending is not None:
                pending.cancel()
        del self._turns[turn.report.invocation]
