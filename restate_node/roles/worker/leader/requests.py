"""Answers the requests of ingresses and operators to the leader of a partition.

    request ─▶ the tables have the answer? ─yes─▶ reply
                   │no
                   ▼
               a record in the log ─▶ committed, or applied ─▶ reply

`HANDLERS` declares each request. When the term ends, callers that still wait get an error, and
repeat their requests at the next leader.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping
from typing import Any, Final

import msgspec

from restate_node.bifrost.errors import AppendFailed
from restate_node.fabric.router import Reply
from restate_node.protocol.invocation.jobs import final_status
from restate_node.protocol.log.record_limit import RecordTooLarge
from restate_node.protocol.partition.effects import (
    ArgumentMissing,
    InvocationAccepted,
    InvocationEnded,
    OperationApplied,
)
from restate_node.protocol.partition.invocations.journal_prefix import preview
from restate_node.protocol.partition.invocations.stages import Stage
from restate_node.protocol.partition.invocations.termination import stop_of
from restate_node.protocol.partition.rows.bookmark_table import read_last_record
from restate_node.protocol.partition.rows.invocation_table import (
    InvocationRecord,
    find_invocation,
    read_invocation,
)
from restate_node.protocol.partition.rows.queue_table import read_lock
from restate_node.protocol.partition.rows.tables import StateOwner
from restate_node.protocol.partition.rows.value_table import (
    ValueDeleted,
    large_value_in,
    read_piece,
)
from restate_node.roles.worker.context import WorkerContext
from restate_node.roles.worker.invoker.hooks import hook_of
from restate_node.roles.worker.invoker.invoker import Invoker
from restate_node.roles.worker.leader.ingestion import BacklogDrainer
from restate_node.roles.worker.leader.journal_pages import read_part
from restate_node.roles.worker.leader.schedules import ScheduleRunner
from restate_node.roles.worker.leader.step_results import completion_for
from restate_node.roles.worker.leader.stream_readers import StreamReaders
from restate_node.roles.worker.leader.submissions import SubmissionTracker
from restate_node.roles.worker.leader.term import OnCommitted, Term
from restate_node.roles.worker.leader.unknown_invocations import DeferredLookups
from restate_node.roles.worker.replica.partition_store import PartitionStore
from restate_node.types import wal
from restate_node.types.data_format import Feature
from restate_node.types.execution.incidents import RECONCILER
from restate_node.types.execution.invocations import (
    Invocation,
    Outcome,
    RawInvocationId,
    Success,
    id_text,
    partition_key_of_id,
)
from restate_node.types.execution.jobs import JobStatus
from restate_node.types.execution.large_values import LargeValue
from restate_node.types.execution.rules import PauseQueue
from restate_node.types.execution.schedules import (
    ReadSchedules,
    SubmitScheduleChange,
)
from restate_node.types.execution.targets import TargetKind
from restate_node.types.log.offsets import Lsn
from restate_node.types.messages.fabric import RpcCode, RpcFailure
from restate_node.types.messages.ingestion import (
    IngestBatch,
    IngestReply,
    LastRecords,
    ReadLastRecords,
)
from restate_node.types.messages.invocations import (
    AttachInvocation,
    AttachReply,
    AttachStatus,
    ControlAction,
    ControlInBatch,
    ControlInvocation,
    ControlInvocationAs,
    ControlReply,
    ControlStatus,
    NotifyInPieces,
    NotifyInvocation,
    PreviewRestart,
    ReadPiece,
    ReadPieceReply,
    RestartInvocation,
    SubmitInvocation,
    SubmitPiece,
    SubmitReply,
)
from restate_node.types.messages.journals import (
    MoveInvocation,
    PauseStrandedInvocation,
    ReadJournal,
)
from restate_node.types.messages.processors import PatchState, ProposeReply
from restate_node.types.messages.streams import (
    ReadStatus,
    ReadStream,
    SubmitWrite,
    WriteReply,
    WriteStatus,
)
from restate_node.types.messages.workers import StepResultStored, StoreStepResult
from restate_node.types.partition_keys import partition_key_of_key
from restate_node.types.partitions import Partition

TICKET_BYTES: Final = 16
_ARGUMENT_MISSING: Final = RpcFailure(RpcCode.FORBIDDEN, "its argument is no longer kept")


class LeaderRequests:
    """The requests of one term."""

    def __init__(
        self,
        partition: Partition,
        store: PartitionStore,
        term: Term,
        context: WorkerContext,
        invoker: Invoker,
        backlogs: BacklogDrainer,
        schedules: ScheduleRunner,
    ) -> None:
        self._partition = partition
        self._store = store
        self._term = term
        self._context = context
        self._invoker = invoker
        self._backlogs = backlogs
        self._schedules = schedules
        self._loop = asyncio.get_running_loop()
        self._submissions = SubmissionTracker()
        self.unknown = DeferredLookups(store)
        self.readers = StreamReaders(store, invoker)
        self._patches_waiting = 0

    async def sweep(self) -> None:
        """End the waits that have taken too long, until cancelled."""
        while True:
            pause_s = self._submissions.sweep(self._loop.time())
            await asyncio.sleep(pause_s)

    def close(self, reason: str) -> None:
        """Fail all requests that wait."""
        self._submissions.close(reason)
        self.unknown.close(reason)
        self.readers.close(reason)

    # ------------------------------------------------------------ effects that answer requests

    def accepted(self, effect: InvocationAccepted) -> None:
        self._submissions.accepted(effect, self._loop.time())

    def ended(self, effect: InvocationEnded) -> None:
        self._submissions.ended(effect, self._large(effect.outcome))
        if self.readers.waiting:
            self.readers.wake(effect.invocation, effect.record)

    def operated(self, effect: OperationApplied) -> None:
        self._submissions.operated(effect)

    def argument_missing(self, effect: ArgumentMissing) -> None:
        self._submissions.failed(effect.invocation, effect.random_seed, _ARGUMENT_MISSING)

    # ------------------------------------------------------------ requests

    def submit(self, request: SubmitInvocation, reply: Reply) -> None:
        """Submit an invocation, and answer through `reply`. Raises RpcFailure."""
        call = request.invocation
        record = read_invocation(self._store, call.id)
        if record is not None and record.stands_for(call.random_seed):
            self._join(call, record, request.wait, reply)
            return
        key = partition_key_of_id(call.id)
        self._admit(key)
        if self._invoker.is_full_for(call):
            text = f"too many calls of {call.target.service} wait for their turn; retry"
            raise RpcFailure(RpcCode.OVERLOADED, text)
        joins = call.target.kind is not TargetKind.WORKFLOW_RUN
        self._submissions.submitted(call.id, call.random_seed, reply, request.wait, joins)

        def committed(result: Lsn | AppendFailed) -> None:
            if isinstance(result, AppendFailed):
                failure = _failure_of(result)
                self._submissions.failed(call.id, call.random_seed, failure)

        self._take(key, wal.Invoke(call), committed)

    def keep_piece(self, request: SubmitPiece, reply: Reply) -> None:
        """Write a piece of a large value; reply when it is in the log. Raises RpcFailure."""
        key = partition_key_of_id(request.invocation)
        self._admit(key)
        self._write(key, wal.StorePiece(request.piece), reply)

    def read_piece(self, request: ReadPiece, reply: Reply) -> None:
        """Read a piece of a large value. Raises RpcFailure."""
        try:
            reply(ReadPieceReply(read_piece(self._store, request.reference, request.number)))
        except ValueDeleted as error:
            raise RpcFailure(RpcCode.FORBIDDEN, str(error)) from None

    def ingest(self, request: IngestBatch, reply: Reply) -> None:
        """Write a producer's batch; reply when it is in the log. Raises RpcFailure."""
        key = self._partition.key_range.start
        self._admit(key)
        command = self._backlogs.admit(request)
        if command is None:
            reply(IngestReply(is_backlog_full=True))
            return

        def committed(result: Lsn | AppendFailed) -> None:
            reply(_failure_of(result) if isinstance(result, AppendFailed) else IngestReply())

        self._take(key, command, committed)

    def read_last_records(self, request: ReadLastRecords, reply: Reply) -> None:
        """Reply when the tables have all acknowledged batches. Raises RpcFailure."""

        def answer() -> None:
            number = self._partition.id
            found = (read_last_record(self._store, number, each) for each in request.producers)
            reply(LastRecords(tuple(filter(None, found))))

        self._ask_the_log(self._partition.key_range.start, answer, reply)

    def attach(self, request: AttachInvocation, reply: Reply) -> None:
        """Answers by `reply`; raises RpcFailure. If the tables lack the invocation, a newer leader
        may have accepted it: `DeferredLookups` finds out.
        """
        if self._find(request) is None:
            key = partition_key_of_id(request.invocation)
            self._ask_the_log(key, lambda: self._attach(request, reply), reply)
        else:
            self._check_questions()
            self._attach(request, reply)

    async def confirm(self) -> None:
        """Append an empty record, and return when it is applied. That proves that this node still
        leads, so its tables lack nothing that another node has applied. Raises RpcFailure.
        """
        done: asyncio.Future[object] = self._loop.create_future()

        def resolve(failure: object = None) -> None:
            if not done.done():
                done.set_result(failure)

        self._ask_the_log(self._partition.key_range.start, resolve, resolve)
        if isinstance(failure := await done, RpcFailure):
            raise failure

    def _ask_the_log(self, key: int, answer: Callable[[], None], reply: Reply) -> None:
        self._admit(key)
        if self.unknown.is_full:
            text = "too many callers ask for unknown invocations; retry"
            raise RpcFailure(RpcCode.OVERLOADED, text)
        self._take(key, wal.NOTHING, self.unknown.ask(answer, reply))

    def _find(self, request: AttachInvocation) -> InvocationRecord | None:
        if request.random_seed is None:
            return find_invocation(self._store, request.invocation)
        record = read_invocation(self._store, request.invocation)
        return record if record is not None and record.stands_for(request.random_seed) else None

    def _attach(self, request: AttachInvocation, reply: Reply) -> None:
        record = self._find(request)
        if record is None:
            reply(AttachReply(AttachStatus.NOT_FOUND))
        elif record.stage is Stage.COMPLETED:
            status = final_status(record.outcome, stop_of(self._store, request.invocation, record))
            reply(_ended(record, status, request.stored_bytes_max, self._large(record.outcome)))
        elif request.wait:
            self._submissions.wait(request.invocation, reply, None, self._loop.time())
        else:
            has_step = record.commands > 1 or self._invoker.has_proposed(request.invocation)
            status = "started" if has_step else "waiting"
            reply(
                AttachReply(AttachStatus.NOT_READY, has_begun=record.has_begun, job_status=status)
            )

    def notify(self, request: NotifyInvocation, reply: Reply) -> None:
        """Write a signal; reply when it is in the log. Raises RpcFailure."""
        key = partition_key_of_id(request.invocation)
        self._admit(key)
        self._write(key, wal.Notify(request.invocation, request.signal), reply)

    def store_step_result(self, request: StoreStepResult, reply: Reply) -> None:
        """Write a result; reply when it is applied. Raises RpcFailure."""

        def has_attempt() -> bool:
            run = self._invoker.find(request.invocation)
            return run is not None and run.is_in_flight

        key = partition_key_of_id(request.invocation)
        self._admit(key)
        entry = completion_for(request, self._store, self._context.services)
        if entry is None or has_attempt() or self.unknown.is_full:
            reply(StepResultStored(False))
            return

        def answer(outcome: Any) -> None:
            resume()
            reply(outcome)

        self._take(key, wal.Notify(request.invocation, entry), lambda _: None)
        resume = self._invoker.storing_result(request.invocation)
        applied = self.unknown.ask(lambda: answer(StepResultStored(not has_attempt())), answer)
        self._take(key, wal.NOTHING, applied)

    def pause_queue(self, request: PauseQueue, reply: Reply) -> None:
        """Pause or resume a queue; reply when that is in the log. Raises RpcFailure."""
        key = partition_key_of_id(RawInvocationId(request.queue))
        self._admit(key)
        self._write(key, wal.PauseQueue(request.queue, request.is_paused), reply)

    def notify_in_pieces(self, request: NotifyInPieces, reply: Reply) -> None:
        """Write a signal with a large value; reply when it is applied. Raises RpcFailure."""
        key = partition_key_of_id(request.invocation)
        self._admit(key)
        ticket, committed = self._ticket(reply)
        notify = wal.Notify(request.invocation, request.signal)
        self._take(key, wal.NotifyInPieces(notify, request.pieces, ticket), committed)

    def patch_state(self, request: PatchState, reply: Reply) -> None:
        """Write a state patch; reply when it is in the log. Raises RpcFailure."""
        key = partition_key_of_key(request.key, request.scope)
        self._admit(key)
        if self._patches_waiting >= self._context.options.internal_queue_length:
            raise RpcFailure(RpcCode.OVERLOADED, "too many records wait for the log; retry")

        def answer(result: msgspec.Struct | RpcFailure | None) -> None:
            self._patches_waiting -= 1
            reply(result)

        self._write(key, self._patch_of(request), answer)
        self._patches_waiting += 1

    def _patch_of(self, request: PatchState) -> wal.PatchState:
        """The record, in a form that all nodes understand; raises RpcFailure.

        The old form changes state at once, so it is for free keys only. An invocation that is in
        the log but not applied yet may still take the key: this gap ends with the upgrade.
        """
        fields = (request.service, request.key, request.new_state, request.expected_version)
        if request.scope is not None or self._context.cluster_format.has(Feature.QUEUED_PATCHES):
            return wal.EnqueueStatePatch(*fields, request.scope)
        owner = StateOwner(partition_key_of_key(request.key), request.service, request.key)
        holder = read_lock(self._store, owner)
        if holder is not None:
            text = (
                f"{request.service}/{request.key} is in use by {id_text(holder)}, and the change "
                "cannot wait for it before all nodes of the cluster are upgraded"
            )
            raise RpcFailure(RpcCode.NOT_READY, text)
        return wal.PatchState(*fields)

    def control(self, request: ControlInvocation, reply: Reply) -> None:
        """Write an operation on an invocation; reply when it is applied. Raises RpcFailure."""
        key = partition_key_of_id(request.invocation)
        self._admit(key)
        if request.control is ControlAction.PAUSE:
            self._invoker.prepare_pause(request.invocation)
        ticket, committed = self._ticket(reply)
        fields = (
            ticket,
            request.invocation,
            request.control,
            request.deployment,
            request.new_invocation,
            request.copy_entries,
            request.protocol_version,
        )
        if not isinstance(request, ControlInvocationAs):
            self._take(key, wal.ApplyControl(*fields), committed)
            return
        command = wal.ApplyControlAs(*fields, request.by)
        if (
            isinstance(request, RestartInvocation)
            and request.control is ControlAction.RESTART_AS_NEW
        ):
            command = wal.Restart(*fields, request.by, request.key)
        if isinstance(request, ControlInBatch):
            command = wal.ApplyBatchControl(command, request.batch)
        self._take(key, command, committed)

    def preview_restart(self, request: PreviewRestart, reply: Reply) -> None:
        """Make the checks of a restart."""
        reply(preview(self._store, self._context.services.journal, request))

    def read_journal(self, request: ReadJournal, reply: Reply) -> None:
        """Read a part of a journal."""
        reply(read_part(self._store, request, self._invoker.find(request.invocation)))

    def move(self, request: MoveInvocation, reply: Reply) -> None:
        """Write a change of the deployment; reply when it is applied. Raises RpcFailure.

        The change ends a running attempt, and the next one would repeat its step. So an invocation
        stays where it is while its handler works.
        """
        change = request.change
        key = partition_key_of_id(change.invocation)
        self._admit(key)
        run = self._invoker.find(change.invocation)
        attempt = run.attempt if run is not None and run.is_in_flight else None
        is_working = attempt is not None and not attempt.machine.is_idle
        has_moved = run is not None and run.deployment == change.deployment
        if (is_working or self._invoker.may_run_step(change.invocation)) and not has_moved:
            reply(ControlReply(ControlStatus.PIN_FIXED))
            return
        ticket, committed = self._ticket(reply)
        self._take(key, wal.Repin(ticket, change), committed)

    def strand(self, request: PauseStrandedInvocation, reply: Reply) -> None:
        """Write the pause, with the hook; reply when it is applied. Raises RpcFailure."""
        invocation, context = request.change.invocation, self._context
        key = partition_key_of_id(invocation)
        self._admit(key)
        run, record = self._invoker.find(invocation), find_invocation(self._store, invocation)
        is_working = (run is not None and run.is_in_flight) or self._invoker.may_run_step(
            invocation
        )
        if is_working and request.by == RECONCILER:
            reply(ControlReply(ControlStatus.PIN_FIXED))
            return
        hook = None if record is None else hook_of(record.target, context.services, context.rng)
        ticket, committed = self._ticket(reply)
        fields = ticket, request.change, run and run.machine.last_wait, hook
        is_named = request.by != RECONCILER
        command = (
            wal.PauseIncompatible(*fields, request.by) if is_named else wal.PauseStranded(*fields)
        )
        self._take(key, command, committed)

    def write_stream(self, request: SubmitWrite, reply: Reply) -> None:
        """Write to the stream of a running attempt; reply when that is in the log. Raises
        RpcFailure.
        """
        self._admit(partition_key_of_id(request.invocation))

        def answer(status: WriteStatus) -> None:
            reply(WriteReply(WriteStatus.STALE if self._term.over.is_set() else status))

        if (run := self._invoker.find(request.invocation)) is None:
            answer(WriteStatus.STALE)
            return
        try:
            run.write_stream(request, answer)
        except RecordTooLarge as error:
            raise RpcFailure(RpcCode.FORBIDDEN, f"too large for the log: {error}") from None

    def read_stream(self, request: ReadStream, reply: Reply) -> None:
        """Read a page of a stream. Raises RpcFailure. As in `attach`, a newer leader may know
        more.
        """
        readers, key = self.readers, partition_key_of_id(request.invocation)
        if (page := readers.page(request)).status is ReadStatus.FOUND:
            readers.answer(request, page, reply)
        else:
            self._ask_the_log(
                key, lambda: readers.answer(request, readers.page(request), reply), reply
            )

    def change_schedule(self, request: SubmitScheduleChange, reply: Reply) -> None:
        """Write a change of a schedule; reply when it is applied. Raises RpcFailure."""
        self._schedules.change(request, reply)

    def read_schedules(self, request: ReadSchedules, reply: Reply) -> None:
        """Read a page of schedules."""
        reply(self._schedules.read(request))

    # ------------------------------------------------------------ inside

    def _join(self, call: Invocation, record: InvocationRecord, wait: bool, reply: Reply) -> None:
        """Answer from the record of an invocation that exists already: nothing is written. If
        another call began the run of a workflow, this call returns at once and does not wait for
        its result.
        """
        is_new = record.random_seed == call.random_seed
        if not wait or (not is_new and record.target.kind is TargetKind.WORKFLOW_RUN):
            reply(SubmitReply(is_new, record.start_at_ms))
        elif record.stage is Stage.COMPLETED:
            reply(
                SubmitReply(
                    is_new, None, record.outcome, record.expires_at_ms, self._large(record.outcome)
                )
            )
        else:
            self._check_questions()
            self._submissions.wait(call.id, reply, is_new, self._loop.time())

    def _ticket(self, reply: Reply) -> tuple[bytes, OnCommitted]:
        """Create the ticket for a command whose reply waits until it is applied."""
        ticket = self._context.rng.randbytes(TICKET_BYTES)
        self._submissions.operate(ticket, reply)

        def committed(result: Lsn | AppendFailed) -> None:
            if isinstance(result, AppendFailed):
                self._submissions.operation_failed(ticket, _failure_of(result))

        return ticket, committed

    def _large(self, outcome: Outcome | None) -> LargeValue | None:
        return large_value_in(self._store, outcome.value) if isinstance(outcome, Success) else None

    def _write(self, key: int, command: wal.Command, reply: Reply) -> None:
        """Answer when the command is in the log."""

        def committed(result: Lsn | AppendFailed) -> None:
            failed = isinstance(result, AppendFailed)
            reply(_failure_of(result) if failed else ProposeReply(result))

        self._take(key, command, committed)

    def _take(self, key: int, command: wal.Command, committed: OnCommitted) -> None:
        self._context.services.portions.note_request(self._loop.time())
        try:
            self._term.take(key, command, committed)
        except RecordTooLarge as error:
            raise RpcFailure(RpcCode.FORBIDDEN, f"too large for the log: {error}") from None

    def _admit(self, partition_key: int) -> None:
        if partition_key not in self._partition.key_range:
            text = f"partition {self._partition.id} does not own the key {partition_key}"
            raise RpcFailure(RpcCode.FORBIDDEN, text)
        if self._term.is_full:
            raise RpcFailure(RpcCode.OVERLOADED, "too many records wait for the log; retry")
        self._check_questions()

    def _check_questions(self) -> None:
        if self._submissions.is_full:
            raise RpcFailure(RpcCode.OVERLOADED, "too many callers wait for answers; retry")


HANDLERS: Final[Mapping[type[msgspec.Struct], Callable[[LeaderRequests, Any, Reply], None]]] = {
    SubmitInvocation: LeaderRequests.submit,
    SubmitPiece: LeaderRequests.keep_piece,
    ReadPiece: LeaderRequests.read_piece,
    IngestBatch: LeaderRequests.ingest,
    ReadLastRecords: LeaderRequests.read_last_records,
    AttachInvocation: LeaderRequests.attach,
    NotifyInvocation: LeaderRequests.notify,
    NotifyInPieces: LeaderRequests.notify_in_pieces,
    StoreStepResult: LeaderRequests.store_step_result,
    PauseQueue: LeaderRequests.pause_queue,
    PatchState: LeaderRequests.patch_state,
    ControlInvocation: LeaderRequests.control,
    ControlInvocationAs: LeaderRequests.control,
    ReadJournal: LeaderRequests.read_journal,
    MoveInvocation: LeaderRequests.move,
    PauseStrandedInvocation: LeaderRequests.strand,
    RestartInvocation: LeaderRequests.control,
    ControlInBatch: LeaderRequests.control,
    PreviewRestart: LeaderRequests.preview_restart,
    SubmitWrite: LeaderRequests.write_stream,
    ReadStream: LeaderRequests.read_stream,
    SubmitScheduleChange: LeaderRequests.change_schedule,
    ReadSchedules: LeaderRequests.read_schedules,
}
"""Each request has a field `partition`, by which the manager finds the leader."""


def _ended(
    record: InvocationRecord, status: JobStatus, bytes_max: int, large: LargeValue | None
) -> AttachReply:
    outcome, large_bytes = record.outcome, 0
    if bytes_max and isinstance(outcome, Success) and len(outcome.value) > bytes_max:
        outcome, large_bytes = None, len(outcome.value)
    return AttachReply(
        AttachStatus.ENDED,
        outcome,
        record.expires_at_ms,
        record.target,
        large_outcome_bytes=large_bytes,
        large=large,
        job_status=status,
    )


def _failure_of(error: AppendFailed) -> RpcFailure:
    code = RpcCode.CONNECTION_LOST if error.maybe_written else RpcCode.NOT_READY
    return RpcFailure(code, str(error))
