"""The new leader's side of a handover: it takes the former leader's reports, and meanwhile defers
their invocations.

    ask ─▶ write the reports ─▶ wait until they are applied ─▶ start those no longer deferred ─┐
     ▲─────────────────────────────────────────────────────────────────────────────────────────┘

All other inherited invocations start after the first answer. New calls do not wait.

Drives `protocol.invocation.handover`, which describes both sides.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable

import msgspec

from restate_node.fabric.fabric import Fabric
from restate_node.fabric.router import Reply
from restate_node.protocol.invocation.handover import (
    ANSWER_TIMEOUT_S,
    FIRST_POLL_S,
    KEEP_ALIVE_S,
    POLL_S,
    DeferralEnd,
    Deferrals,
)
from restate_node.protocol.log.record_limit import RecordTooLarge
from restate_node.protocol.partition.effects import FormerLeader
from restate_node.protocol.partition.rows.invocation_table import read_invocation
from restate_node.protocol.partition.rows.journal_table import read_entry
from restate_node.roles.worker.invoker.attempt_stream import read_stored
from restate_node.roles.worker.invoker.context import RunContext
from restate_node.roles.worker.invoker.invoker import Invoker
from restate_node.roles.worker.leader.handover.reports import TermReports
from restate_node.runtime.task_center import task_group
from restate_node.types.execution.invocations import RawInvocationId
from restate_node.types.messages.fabric import RpcCode, RpcFailure
from restate_node.types.messages.handover import (
    ALL_AWAITED,
    NONE_AWAITED,
    KeptRun,
    LateFailure,
    LateReport,
    LateReports,
    LateWrite,
    TakeReports,
)
from restate_node.types.messages.streams import SubmitWrite, WriteReply, WriteStatus
from restate_node.types.monitoring import metrics


class Takeover:
    """Continues the runs of the former term. `run` replaces `Invoker.begin`."""

    def __init__(
        self,
        former: FormerLeader,
        fabric: Fabric,
        invoker: Invoker,
        reports: TermReports,
        context: RunContext,
    ) -> None:
        self.former = former
        self.deferrals = Deferrals()
        self._fabric = fabric
        self._invoker = invoker
        self._reports = reports
        self._context = context
        self._taken = 0
        """How many reports the former leader has sent."""
        self._is_closed = False

    async def run(self) -> None:
        """Return when all inherited invocations have begun. The owner MUST `close` after a
        cancellation.
        """
        deferrals, awaited, pause_s = self.deferrals, ALL_AWAITED, POLL_S
        answer = await self._ask(awaited)
        async with task_group() as group:
            group.create_task(self._invoker.begin(deferrals.begin(answer or LateReports())))
            self._compare_with_tables(answer.kept if answer else ())
            while True:
                if answer is not None and answer.reports:
                    await self._store(answer.reports, awaited)
                for end in self._counted(deferrals.end(awaited, answer)):
                    if end.must_start:
                        self._invoker.inherit(end.invocation)
                if answer is None or deferrals.is_over:
                    break
                pause_s = FIRST_POLL_S if answer.reports else min(2 * pause_s, POLL_S)
                if not answer.reports:
                    await asyncio.sleep(pause_s)
                answer = await self._ask(awaited := deferrals.awaited())
            self.close()

    def close(self) -> None:
        """Give up all deferrals, and let the former leader abort its attempts. Idempotent."""
        if not self._is_closed:
            self._is_closed = True
            self._counted(self.deferrals.end(NONE_AWAITED, None))
            self._fabric.submit(self.former.node, self._request(NONE_AWAITED), lambda _: None)

    def pass_write(self, request: SubmitWrite, reply: Reply) -> None:
        """Pass a deferred invocation's write to its attempt, and reply when that has answered. The
        write comes back among the attempt's reports, and so keeps its order. Raises RpcFailure.
        """
        if not self.deferrals.has_begun:
            raise RpcFailure(RpcCode.NOT_READY, "the former leader has not answered yet")

        def answered(answer: msgspec.Struct | RpcFailure) -> None:
            if not isinstance(answer, RpcFailure):
                reply(answer)
            elif answer.code is RpcCode.UNKNOWN_METHOD:
                # STALE fails the step, and that failure must not become its result.
                self.deferrals.void(request.invocation)
                reply(WriteReply(WriteStatus.STALE))
            else:  # The writer retries. If the former leader is gone, the deferral ends meanwhile.
                reply(RpcFailure(RpcCode.CONNECTION_LOST, str(answer)))

        late = LateWrite(self.former.epoch, request, read_stored(self._context.store, request))
        self._fabric.submit(self.former.node, late, answered, timeout_s=ANSWER_TIMEOUT_S)

    async def _ask(self, awaited: tuple[RawInvocationId, ...] | None) -> LateReports | None:
        try:
            return await self._fabric.call(
                self.former.node, self._request(awaited), LateReports, timeout_s=ANSWER_TIMEOUT_S
            )
        except RpcFailure:
            return None

    def _request(self, awaited: tuple[RawInvocationId, ...] | None) -> TakeReports:
        partition, former = self._context.store.partition, self.former
        return TakeReports(partition, former.epoch, former.sequence, self._taken, awaited)

    def _compare_with_tables(self, kept: Iterable[KeptRun]) -> None:
        """End the deferrals that records before this term have made useless.

        The former leader may have missed a notification, or the end of a run. After a kill, a new
        invocation may even have the same id and run number, and would get the old one's reports.
        """
        store = self._context.store
        for run in kept:
            record = read_invocation(store, run.invocation)
            if record is None or (record.run, record.random_seed) != (run.run, run.random_seed):
                self.deferrals.void(run.invocation)
            elif run.entries_seen is not None:
                unseen = range(run.entries_seen, record.entries)
                entries = (read_entry(store, run.invocation, index) for index in unseen)
                self.deferrals.missed(run.invocation, (entry.kind for entry in entries if entry))

    async def _store(
        self, reports: tuple[LateReport, ...], awaited: tuple[RawInvocationId, ...] | None
    ) -> None:
        """Write the reports of deferred invocations, and wait until they are applied. They need no
        backpressure, because one answer is small.
        """
        last_request = self._request(awaited)
        self._taken += len(reports)
        for report in reports:
            invocation, content = report.invocation, report.content
            if not self.deferrals.accepts(invocation):
                continue
            if isinstance(content, LateFailure):
                if not self.deferrals.excuses_failure(invocation):
                    self._context.late_failures[invocation] = content
                continue
            try:
                self._reports.write(invocation, content, None)
            except RecordTooLarge:  # Later reports would leave a gap in the journal.
                self.deferrals.void(invocation)
        async with task_group() as group:
            keeping = group.create_task(self._keep_alive(last_request))
            await self._reports.all_applied()
            keeping.cancel()

    async def _keep_alive(self, request: TakeReports) -> None:
        while True:
            await asyncio.sleep(KEEP_ALIVE_S)
            self._fabric.submit(self.former.node, request, lambda _: None)

    def _counted(self, ends: list[DeferralEnd]) -> list[DeferralEnd]:
        for end in ends:
            if end.outcome is not None:
                counts = self._context.services.meters.counts
                counts[metrics.DEFERRED_INVOCATIONS, end.outcome.value] += 1
        return ends
