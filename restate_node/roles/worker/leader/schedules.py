"""The leader's part in schedules: it decides their steps, and answers the admin role.

    timer of a schedule ─▶ `protocol.schedules.recurrence` ─▶ AdvanceSchedule ─┬─▶ log
    SubmitScheduleChange ────────────────────────────────────▶ ChangeSchedule ─┘

There is no task here. `TimerService` asks for a step when one is due.
"""

from __future__ import annotations

from typing import Final
from zoneinfo import ZoneInfo

import structlog

from restate_node.bifrost.errors import AppendFailed
from restate_node.fabric.router import Reply
from restate_node.protocol.log.record_limit import RecordTooLarge
from restate_node.protocol.partition.rows.schedule_table import schedule_at, schedules_from
from restate_node.protocol.partition.rows.timer_table import Timer
from restate_node.protocol.schedules.recurrence import InvalidSchedule, Recurrence
from restate_node.roles.worker.invoker.context import InvokerServices
from restate_node.roles.worker.leader.term import Term
from restate_node.roles.worker.replica.partition_store import PartitionStore
from restate_node.types.execution.invocations import InvocationLimits
from restate_node.types.execution.schedules import (
    SCHEDULES_KEY,
    ReadSchedules,
    ScheduleChanged,
    ScheduleRecord,
    ScheduleRecords,
    SubmitScheduleChange,
)
from restate_node.types.execution.targets import TargetKind
from restate_node.types.log.offsets import Lsn
from restate_node.types.messages.fabric import RpcCode, RpcFailure
from restate_node.types.wal import AdvanceSchedule, ChangeSchedule

logger = structlog.get_logger(__name__)

CHANGES_MAX: Final = 1024
"""The most changes of schedules that may wait for the log."""


class ScheduleRunner:
    """Handles the schedules of a partition during one leadership term."""

    def __init__(self, store: PartitionStore, term: Term, services: InvokerServices) -> None:
        self._store = store
        self._term = term
        self._services = services
        self._waiting: dict[int, Reply] = {}

    def step(self, timer: Timer, now_ms: int) -> AdvanceSchedule:
        """Build the log record that advances a schedule when its timer fires."""
        record = schedule_at(self._store, timer.invocation)
        assert record is not None and record.next is not None, "it has a timer"
        name, handler = record.schedule.name, self._handler(record)
        try:
            step = Recurrence(name, record.schedule.timing, ZoneInfo).step(record.next, now_ms)
        except InvalidSchedule as error:  # the node that accepted it has newer zone data
            logger.warning("schedule paused", schedule=name, reason=str(error))
            return AdvanceSchedule(timer.key, None, record.next, *handler, str(error))
        return AdvanceSchedule(timer.key, step.run_ms, step.next, *handler)

    def read(self, request: ReadSchedules) -> ScheduleRecords:
        """A page of schedules."""
        return schedules_from(self._store, request.first, request.rows_max)

    def change(self, request: SubmitScheduleChange, reply: Reply) -> None:
        """Write a change of a schedule; reply when it is applied. Raises RpcFailure."""
        ticket = request.ticket
        if self._term.is_full or len(self._waiting) >= CHANGES_MAX:
            raise RpcFailure(RpcCode.OVERLOADED, "too many records wait for the log; try again")

        def committed(result: Lsn | AppendFailed) -> None:
            if isinstance(result, AppendFailed):
                self._answer(ticket, RpcFailure(RpcCode.CONNECTION_LOST, str(result)))

        command = ChangeSchedule(ticket, request.name, request.change)
        try:
            self._term.append_for_client(SCHEDULES_KEY, command, committed)
        except RecordTooLarge as error:
            raise RpcFailure(RpcCode.FORBIDDEN, f"too large for the log: {error}") from None
        self._answer(ticket, RpcFailure(RpcCode.TIMEOUT, "the request was repeated"))
        self._waiting[ticket] = reply

    def changed(self, result: ScheduleChanged) -> None:
        """Answer the caller of a change that was applied."""
        self._answer(result.ticket, result)

    def close(self, reason: str) -> None:
        """Fail the waiting callers, because the leadership term has ended.

        They repeat their requests at the next leader.
        """
        for ticket in list(self._waiting):
            self._answer(ticket, RpcFailure(RpcCode.CONNECTION_LOST, reason))

    def _answer(self, ticket: int, answer: ScheduleChanged | RpcFailure) -> None:
        if reply := self._waiting.pop(ticket, None):
            reply(answer)

    def _handler(self, record: ScheduleRecord) -> tuple[TargetKind, InvocationLimits]:
        """The handler's present properties, or the last known ones if it is not registered."""
        target, services = record.schedule.target, self._services
        found = services.schema.value.handler(
            target.service, target.handler, services.defaults.value
        )
        if found is None or found.kind.service_type is not target.kind.service_type:
            return target.kind, record.retention
        return found.kind, found.retention()
