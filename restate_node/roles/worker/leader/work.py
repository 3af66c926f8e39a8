"""The work of a leader: run invocations, fire timers, deliver messages, and answer requests.

    effects of applied records ─▶ invoker   ─▶ services ─▶ reports ─┐
                               ├▶ timers    ─▶ proposals ───────────┤
                               ├▶ outbox    ─▶ logs of others       ├─▶ log
                               └▶ submissions ─▶ answers            │
    requests ─▶ records of clients ─────────────────────────────────┘

All of it is created from the tables for each term, and dropped with the term. The next leader finds
unfinished work in the tables; callers that still wait repeat their requests.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Final

import msgspec

from restate_node.bifrost.errors import AppendFailed
from restate_node.fabric.router import Reply
from restate_node.protocol.log.record_limit import RecordTooLarge
from restate_node.protocol.partition.effects import (
    Accepted,
    ArgumentMissing,
    BacklogDrained,
    BacklogGrew,
    Effect,
    Ended,
    MessageSent,
    Operated,
    RulesApplied,
    RunAgainNow,
    RunInvocation,
    StopRun,
    Stored,
    TimerSet,
)
from restate_node.protocol.partition.invocation_table import (
    InvocationRecord,
    find_invocation,
    read_invocation,
)
from restate_node.protocol.partition.queue_table import read_lock
from restate_node.protocol.partition.stages import Stage
from restate_node.protocol.partition.tables import StateOwner
from restate_node.protocol.partition.value_table import ValueDeleted, large_value_in, read_piece
from restate_node.roles.worker.context import WorkerContext
from restate_node.roles.worker.invoker.context import RunContext
from restate_node.roles.worker.invoker.invoker import Invoker
from restate_node.roles.worker.leader.ingestion import Backlogs
from restate_node.roles.worker.leader.observer import InvocationObserver
from restate_node.roles.worker.leader.outbox import Outbox
from restate_node.roles.worker.leader.rule_feed import RuleFeed
from restate_node.roles.worker.leader.schedules import Schedules
from restate_node.roles.worker.leader.submissions import SWEEP_S, Submissions
from restate_node.roles.worker.leader.term import OnCommitted, Term
from restate_node.roles.worker.leader.timers import Timers
from restate_node.roles.worker.leader.unknown_invocations import UnknownInvocations
from restate_node.roles.worker.queries.introspection import PAGE_S_MAX, read_rows
from restate_node.roles.worker.queries.invocation_lists import read_bound
from restate_node.roles.worker.queries.invocation_rows import View
from restate_node.roles.worker.replica.partition_store import PartitionStore
from restate_node.runtime.tasks import TaskKind
from restate_node.types import wal
from restate_node.types.data_format import Feature
from restate_node.types.execution.invocations import (
    Invocation,
    Outcome,
    RawInvocationId,
    Success,
    id_text,
    partition_key_of_id,
)
from restate_node.types.execution.large_values import LargeValue, Piece
from restate_node.types.execution.rules import PauseQueue
from restate_node.types.execution.schedules import ScheduleChanged
from restate_node.types.execution.targets import TargetKind
from restate_node.types.log.offsets import Lsn
from restate_node.types.messages.fabric import RpcCode, RpcFailure
from restate_node.types.messages.ingestion import IngestBatch, Ingested
from restate_node.types.messages.invocations import (
    Attached,
    AttachInvocation,
    AttachStatus,
    ControlInvocation,
    NotifyInPieces,
    NotifyInvocation,
    PieceRead,
    ReadPiece,
    ReadRows,
    Rows,
    SubmitInvocation,
    SubmitPiece,
    Submitted,
)
from restate_node.types.messages.processors import PatchState, Proposed
from restate_node.types.partition_keys import partition_key_of_key
from restate_node.types.partitions import Partition

TICKET_BYTES: Final = 16
ROOM_PAUSE_S: Final = 0.005
_ARGUMENT_MISSING: Final = RpcFailure(RpcCode.FORBIDDEN, "its argument is no longer kept")


class LeaderWork:
    """The work of one term. Call `start` when this node begins to lead, and `stop` at the end."""

    def __init__(
        self,
        partition: Partition,
        store: PartitionStore,
        term: Term,
        context: WorkerContext,
    ) -> None:
        self._partition = partition
        self._store = store
        self._term = term
        self._context = context
        self._services = services = context.services
        self._loop = asyncio.get_running_loop()
        self._submissions = Submissions()
        self._unknown = UnknownInvocations(store, self._attach)
        self.schedules = Schedules(store, term, services)
        self._timers = Timers(store, term, context.clock, self.schedules)
        self._outbox = Outbox(
            partition, store, term, context.log, services.partition_table, services.memory.pieces
        )
        self._observer = InvocationObserver(partition.id, store, context)
        runs = RunContext(store, services, self, context.tasks, context.clock, context.rng)
        self.invoker = Invoker(runs, self._observer, term.over.set)
        self.rules = RuleFeed(partition.key_range, store, term, context.rules)
        self._backlogs = Backlogs(partition, store, term, self.invoker, context)
        self._tasks: list[asyncio.Task[None]] = []
        self._patches_waiting = 0

    def start(self) -> None:
        """Start the work that the tables contain."""
        spawn, number = self._context.tasks.spawn, self._partition.id
        kind = TaskKind.PARTITION_PROCESSOR
        self._tasks = [
            spawn(kind, f"running invocations of partition {number}", self.invoker.begin()),
            spawn(kind, f"timers of partition {number}", self._timers.run()),
            spawn(kind, f"rules of partition {number}", self.rules.run()),
            spawn(kind, f"outbox of partition {number}", self._outbox.run()),
            spawn(kind, f"backlogs of partition {number}", self._backlogs.run()),
            spawn(kind, f"open questions of partition {number}", self._sweep()),
            spawn(kind, f"unknown invocations of partition {number}", self._unknown.run()),
        ]
        for task in self._tasks:
            task.add_done_callback(self._ended)

    def _ended(self, task: asyncio.Task[None]) -> None:
        """End the term if one of its tasks failed, so that the next term does the work."""
        if not task.cancelled() and task.exception() is not None:
            self._term.over.set()

    def stop(self) -> None:
        """End everything at once."""
        self.invoker.close()
        for task in self._tasks:
            task.cancel()
        reason = f"partition {self._partition.id} is no longer led by this node"
        self._submissions.close(reason)
        self._unknown.close(reason)
        self.schedules.close(reason)

    def applied(self, effects: list[Effect]) -> None:
        """React to the effects of applied records."""
        for effect in effects:
            # Each call has these effects, and a class pattern is much slower.
            if type(effect) is Accepted:
                self._submissions.accepted(effect, self._loop.time())
            elif type(effect) is RunInvocation:
                self.invoker.run(effect)
            elif type(effect) is Stored:
                self.invoker.stored(effect)
            elif type(effect) is TimerSet:
                self._timers.set(effect.at_ms)
            elif type(effect) is Ended:
                self._submissions.ended(effect, self._large(effect.outcome))
                self._observer.ended(effect)
            else:
                self._react(effect)
        self._timers.applied()

    def _react(self, effect: Effect) -> None:
        match effect:
            case MessageSent():
                self._outbox.sent()
                self._observer.message_sent()
            case StopRun(invocation):
                self.invoker.stop(invocation)
            case RunAgainNow(invocation, run):
                self.invoker.go_on(invocation, run)
            case RulesApplied(version):
                self.rules.applied.set(version)
            case BacklogGrew():
                self._backlogs.grew.set()
            case BacklogDrained():
                self._backlogs.drained.set()
            case Operated():
                self._submissions.operated(effect)
            case ScheduleChanged():
                self.schedules.changed(effect)
            case ArgumentMissing(invocation, seed):
                self._submissions.failed(invocation, seed, _ARGUMENT_MISSING)
            case _:
                pass

    # ------------------------------------------------------------ reports of attempts

    async def room(self) -> None:
        """See `RunLog`."""
        while self._term.is_full:  # noqa: ASYNC110, an appender has no event for it
            await asyncio.sleep(ROOM_PAUSE_S)

    def report(self, progress: wal.AttemptProgress, written: Callable[[], None]) -> None:
        """See `RunLog`. Reports after the end of the term are dropped."""
        if self._term.over.is_set():
            self._loop.call_soon(written)
        else:
            self._term.propose(partition_key_of_id(progress.invocation), progress, written)

    @property
    def takes_pieces(self) -> bool:
        """See `RunLog`."""
        return self._context.cluster_format.has(Feature.PIECES)

    async def write_piece(self, piece: Piece, run: wal.SendingRun) -> None:
        """See `RunLog`."""
        await self.room()
        if not self._term.over.is_set():
            key, written = partition_key_of_id(run.invocation), asyncio.Event()
            self._term.propose(key, wal.KeepPiece(piece, run), written.set)
            await written.wait()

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
        if self.invoker.is_full_for(call.target.service):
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
        self._write(key, wal.KeepPiece(request.piece), reply)

    def read_piece(self, request: ReadPiece) -> PieceRead:
        """Read a piece of a large value. Raises RpcFailure."""
        try:
            return PieceRead(read_piece(self._store, request.reference, request.number))
        except ValueDeleted as error:
            raise RpcFailure(RpcCode.FORBIDDEN, str(error)) from None

    def ingest(self, request: IngestBatch, reply: Reply) -> None:
        """Write a producer's batch; reply when it is in the log. Raises RpcFailure."""
        key = self._partition.key_range.start
        self._admit(key)
        command = self._backlogs.admit(request)
        if command is None:
            reply(Ingested(is_backlog_full=True))
            return

        def committed(result: Lsn | AppendFailed) -> None:
            reply(_failure_of(result) if isinstance(result, AppendFailed) else Ingested())

        self._take(key, command, committed)

    def attach(self, request: AttachInvocation, reply: Reply) -> None:
        """Answers by `reply`; raises RpcFailure. If the tables lack the invocation, a newer leader
        may have accepted it: `UnknownInvocations` finds out.
        """
        if self._find(request) is None:
            self._ask_the_log(request, reply)
        else:
            self._check_questions()
            self._attach(request, reply)

    def _ask_the_log(self, request: AttachInvocation, reply: Reply) -> None:
        key = partition_key_of_id(request.invocation)
        self._admit(key)
        if self._unknown.is_full:
            text = "too many callers ask for unknown invocations; retry"
            raise RpcFailure(RpcCode.OVERLOADED, text)
        # There is no message below 1, so this changes nothing. Older releases can read it.
        nothing = wal.TruncateOutbox(0)
        self._take(key, nothing, self._unknown.ask(request, reply))

    def _find(self, request: AttachInvocation) -> InvocationRecord | None:
        if request.random_seed is None:
            return find_invocation(self._store, request.invocation)
        record = read_invocation(self._store, request.invocation)
        return record if record is not None and record.stands_for(request.random_seed) else None

    def _attach(self, request: AttachInvocation, reply: Reply) -> None:
        record = self._find(request)
        if record is None:
            reply(Attached(AttachStatus.NOT_FOUND))
        elif record.stage is Stage.COMPLETED:
            reply(_ended(record, request.stored_bytes_max, self._large(record.outcome)))
        elif request.wait:
            self._submissions.wait(request.invocation, reply, None, self._loop.time())
        else:
            has_begun = record.stage not in (Stage.SCHEDULED, Stage.INBOXED)
            reply(Attached(AttachStatus.NOT_READY, has_begun=has_begun))

    def notify(self, request: NotifyInvocation, reply: Reply) -> None:
        """Write a signal; reply when it is in the log. Raises RpcFailure."""
        key = partition_key_of_id(request.invocation)
        self._admit(key)
        self._write(key, wal.Notify(request.invocation, request.signal), reply)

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
        """The record, in a form that all members understand; raises RpcFailure.

        The old form changes state at once, so it is for free keys only. An invocation that is in
        the log but not applied yet may still take the key: this gap ends with the upgrade.
        """
        told = (request.service, request.key, request.new_state, request.expected_version)
        if request.scope is not None or self._context.cluster_format.has(Feature.QUEUED_PATCHES):
            return wal.PatchStateInTurn(*told, request.scope)
        owner = StateOwner(partition_key_of_key(request.key), request.service, request.key)
        holder = read_lock(self._store, owner)
        if holder is not None:
            text = (
                f"{request.service}/{request.key} is in use by {id_text(holder)}, and the change "
                "cannot wait for it before all nodes of the cluster are upgraded"
            )
            raise RpcFailure(RpcCode.NOT_READY, text)
        return wal.PatchState(*told)

    def control(self, request: ControlInvocation, reply: Reply) -> None:
        """Write an operation on an invocation; reply when it is applied. Raises RpcFailure."""
        key = partition_key_of_id(request.invocation)
        self._admit(key)
        ticket, committed = self._ticket(reply)
        command = wal.Operate(
            ticket,
            request.invocation,
            request.control,
            request.deployment,
            request.new_invocation,
            request.copy_entries,
            request.protocol_version,
        )
        self._take(key, command, committed)

    def read_rows(self, request: ReadRows) -> Rows:
        """A page of a table; raises RpcFailure."""
        clock, store = self._context.clock, self._store
        due_s = clock.monotonic() + PAGE_S_MAX
        view = View(store.summaries, store.index, self.invoker, self._services, clock.unix_ms())
        return read_rows(view, request, lambda: clock.monotonic() > due_s)

    def read_bound(self, request: ReadRows) -> int | None:
        """The partition's time for `Bounds`; None if the index cannot tell."""
        return read_bound(self._store.index, request)

    # ------------------------------------------------------------ inside

    def _join(self, call: Invocation, record: InvocationRecord, wait: bool, reply: Reply) -> None:
        """Answer from the record of an invocation that exists already: nothing is written. If
        another call began the run of a workflow, this call returns at once and does not wait for
        its result.
        """
        is_new = record.random_seed == call.random_seed
        if not wait or (not is_new and record.target.kind is TargetKind.WORKFLOW_RUN):
            reply(Submitted(is_new, record.start_at_ms))
        elif record.stage is Stage.COMPLETED:
            reply(
                Submitted(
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
            reply(_failure_of(result) if failed else Proposed(result))

        self._take(key, command, committed)

    def _take(self, key: int, command: wal.Command, committed: OnCommitted) -> None:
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

    async def _sweep(self) -> None:
        while True:
            await asyncio.sleep(SWEEP_S)
            self._submissions.sweep(self._loop.time())


def _ended(record: InvocationRecord, bytes_max: int, large: LargeValue | None) -> Attached:
    outcome, large_bytes = record.outcome, 0
    if bytes_max and isinstance(outcome, Success) and len(outcome.value) > bytes_max:
        outcome, large_bytes = None, len(outcome.value)
    return Attached(
        AttachStatus.ENDED,
        outcome,
        record.expires_at_ms,
        record.target,
        large_outcome_bytes=large_bytes,
        large=large,
    )


def _failure_of(error: AppendFailed) -> RpcFailure:
    code = RpcCode.CONNECTION_LOST if error.maybe_written else RpcCode.NOT_READY
    return RpcFailure(code, str(error))
