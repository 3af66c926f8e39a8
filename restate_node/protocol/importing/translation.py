"""Turns an invocation in Restate's tables into the command that imports it, or refuses it.

Driven by `tools.ctl.importing.plan`, which looks up what other rows say about the invocation.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final, NamedTuple

from restate_node.protocol.importing.outboxes import Traffic
from restate_node.protocol.importing.refusals import Cause, Refused
from restate_node.protocol.importing.registry import SourceRegistry
from restate_node.protocol.importing.seeds import known_seed, seed_of_time
from restate_node.protocol.importing.source_rows import SourceInvocation, await_point_in, failure_in
from restate_node.protocol.importing.validation import PROTOCOL_VERSIONS
from restate_node.protocol.invocation.await_points import NotificationState, is_runnable
from restate_node.protocol.partition.apply_context import JournalCodec
from restate_node.protocol.partition.rows.journal_table import JournalRow
from restate_node.types.execution.imports import (
    ImportedEntry,
    ImportedStage,
    ImportedStatus,
    ImportedWaiter,
)
from restate_node.types.execution.invocations import (
    UNKNOWN_SEED,
    Caller,
    Failure,
    Invocation,
    Origin,
    Outcome,
    RawInvocationId,
    Retention,
    parse_id_text,
    partition_key_of_id,
    raw_id,
)
from restate_node.types.execution.journal import (
    AwaitPoint,
    MessageType,
    NotificationId,
    is_command,
    is_notification,
    is_repeatable,
)
from restate_node.types.execution.journal_commands import Output
from restate_node.types.execution.progress import PinnedDeployment
from restate_node.types.execution.targets import Target, TargetKind
from restate_node.types.partitions import KeyRange
from restate_node.types.texts.textual_ids import workflow_uuid
from restate_node.types.wal import ImportInvocation

_STAGES: Final = {
    "scheduled": ImportedStage.SCHEDULED,
    "inboxed": ImportedStage.QUEUED,
    "invoked": ImportedStage.RUNNING,
    "suspended": ImportedStage.SUSPENDED,
    "paused": ImportedStage.PAUSED,
    "completed": ImportedStage.COMPLETED,
}
_ORIGINS: Final = {"service": Origin.SERVICE, "restart_as_new": Origin.RESTART_AS_NEW}


class Awaiter(NamedTuple):
    """An open invocation that waits for the end of another one."""

    caller: Caller
    is_call: bool


class Surroundings(NamedTuple):
    """What other rows say about an invocation."""

    holds_key: bool = False
    is_overtaken: bool = False
    """Whether a call without a delay waits behind this delayed one, which is therefore due."""
    is_queue_paused: bool = False
    awaiters: tuple[Awaiter, ...] = ()
    saved_result: Outcome | None = None
    """What a dry run has read at the ingress."""
    creator: Caller | None = None
    """The call that has created it, if a journal still has that."""


@dataclass(frozen=True, slots=True)
class Translator:
    """Translates the invocations of one server. Methods raise Refused and MalformedMessage."""

    codec: JournalCodec
    registry: SourceRegistry
    unique_seeds: tuple[KeyRange, ...]
    """The partitions that have the feature `unique_random_seeds`."""

    def command(
        self,
        invocation: RawInvocationId,
        row: SourceInvocation,
        journal: list[JournalRow],
        traffic: Traffic,
        around: Surroundings,
    ) -> ImportInvocation:
        """The command with the whole journal. It is pinned to the old server's deployment id."""
        if (stage := _STAGES.get(row.status)) is None:
            raise Refused(Cause.UNREADABLE, f"its status is {row.status}")
        target, pinned = self.target(invocation, row), self._pin(row)
        _check_id(invocation, target, row.idempotency_key)
        if stage.is_in_flight and target.kind.is_exclusive != around.holds_key:
            raise Refused(Cause.CHANGED_KIND)
        if stage is ImportedStage.SCHEDULED and around.is_overtaken:
            stage = ImportedStage.QUEUED
        awaiting = None
        if stage is ImportedStage.SUSPENDED:
            awaiting = await_point_in(row.suspended_waiting_future_json or "")
            if self._is_runnable(awaiting, journal):
                stage, awaiting = ImportedStage.RUNNING, None
        caller, waiters = self._callers(row, target, around)
        call = Invocation(
            invocation,
            target,
            b"",
            origin=_ORIGINS.get(row.invoked_by or "", Origin.INGRESS),
            caller=caller,
            idempotency_key=row.idempotency_key,
            start_at_ms=row.scheduled_start_at,
            retention=Retention(row.completion_retention or 0, row.journal_retention or 0),
            created_at_ms=row.created_at,
            random_seed=self.seed(invocation, row, len(journal)),
            restarted_from=parse_id_text(row.restarted_from) if row.restarted_from else None,
            limit_key=row.limit_key or None,
        )
        status = ImportedStatus(
            stage,
            row.modified_at,
            sum(is_command(one.entry.kind) for one in journal),
            row.running_at,
            (row.completed_at or row.modified_at) if row.has_ended else None,
            pinned,
            self._outcome(row, journal, around.saved_result),
            awaiting,
            waiters,
            tuple(traffic.sleeps) if stage.is_in_flight else (),
            tuple(traffic.promises) if stage.is_in_flight else (),
            around.is_queue_paused,
        )
        entries = (ImportedEntry(one.entry.kind, one.entry.payload, one.at_ms) for one in journal)
        return ImportInvocation(call, 0, tuple(entries), status)

    def target(self, invocation: RawInvocationId, row: SourceInvocation) -> Target:
        service, handler = row.target_service_name, row.target_handler_name
        key, scope = row.target_service_key or "", row.scope or None
        kind = self.registry.kind_of(row.pinned_deployment_id, service, handler)
        if not row.has_ended and (kind is None or kind.service_type.value != row.target_service_ty):
            raise Refused(Cause.NO_DEPLOYMENT)
        if row.target_service_ty == "workflow":
            is_run = int.from_bytes(invocation[8:]) == workflow_uuid(service, key, scope)
            if kind is TargetKind.WORKFLOW_RUN and not is_run:
                raise Refused(Cause.FOREIGN_ID)
            kind = TargetKind.WORKFLOW_RUN if is_run else TargetKind.WORKFLOW_SHARED
        elif row.target_service_ty == "service":
            kind = TargetKind.SERVICE
        elif kind is not TargetKind.OBJECT_SHARED:
            kind = TargetKind.OBJECT_EXCLUSIVE
        return Target(kind, service, handler, key, scope)

    def seed(self, invocation: RawInvocationId, row: SourceInvocation, entries: int) -> int:
        partition_key = partition_key_of_id(invocation)
        seed = known_seed(
            invocation,
            row.created_at,
            row.created_using_restate_version,
            is_unique=any(partition_key in keys for keys in self.unique_seeds),
            is_restart=row.restarted_from is not None,
        )
        if seed is not None:
            return seed
        has_begun = entries > 1 or row.status not in ("scheduled", "inboxed")
        # With protocol 5, the SDK derives the seed from the id.
        if has_begun and row.pinned_service_protocol_version != 5:
            if not row.has_ended:
                raise Refused(Cause.UNKNOWN_SEED)
            if row.completion_failure is None:
                return UNKNOWN_SEED
            if entries > 1:
                raise Refused(Cause.UNKNOWN_SEED_OF_FAILED)
        return seed_of_time(invocation, row.created_at)  # No entry depends on the former one.

    def _pin(self, row: SourceInvocation) -> PinnedDeployment | None:
        deployment, version = row.pinned_deployment_id, row.pinned_service_protocol_version
        if deployment is None:
            return None
        if not row.has_ended and version not in PROTOCOL_VERSIONS:
            raise Refused(Cause.OLD_PROTOCOL)
        return None if version is None else PinnedDeployment(deployment, version)

    def _callers(
        self, row: SourceInvocation, target: Target, around: Surroundings
    ) -> tuple[Caller | None, tuple[ImportedWaiter, ...]]:
        """The invocation that has created this one, and the others that wait for it."""
        creator = parse_id_text(row.invoked_by_id) if row.invoked_by_id else None
        caller, waiters = None, list[ImportedWaiter]()
        for one, is_call in around.awaiters:
            assert one.completion is not None and one.waiter_seed is not None, "it waits"
            if is_call and caller is None and one.invocation == creator:
                caller = one
            elif is_call and target.kind.is_workflow_run:
                raise Refused(Cause.IN_OUTBOX, "the refusal of a second call of this workflow")
            else:
                waiter = ImportedWaiter(one.invocation, one.completion, is_call, one.waiter_seed)
                waiters.append(waiter)
        caller = caller or around.creator
        if caller is None and creator is not None:
            service, _, rest = (row.invoked_by_target or "").partition("/")
            key, _, handler = rest.rpartition("/")
            if (kind := self.registry.kind_of(None, service, handler)) is not None:
                # One that has ended without a delay may have been awaited. So it counts as a call,
                # which no filter restarts. No run has the seed 0, so a later answer is dropped.
                completion = 0 if row.has_ended and row.scheduled_start_at is None else None
                caller = Caller(creator, Target(kind, service, handler, key), completion, 0)
        return caller, tuple(waiters)

    def _outcome(
        self, row: SourceInvocation, journal: list[JournalRow], saved: Outcome | None
    ) -> Outcome | None:
        if row.has_ended and not journal:
            if saved is None:
                raise Refused(Cause.RESULT_NOT_SAVED)
            return saved
        entries = (one.entry for one in journal if one.entry.kind == MessageType.OUTPUT_COMMAND)
        outputs = (one.outcome for one in map(self.codec.meaning, entries) if type(one) is Output)
        output = next(outputs, None)
        if row.completion_failure is not None:
            failure = failure_in(row.completion_failure)
            is_own = type(output) is Failure and Failure(output.code, output.message) == failure
            return output if is_own else failure
        if row.has_ended and output is None:
            raise Refused(Cause.OLD_JOURNAL)
        return output

    def _is_runnable(self, awaiting: AwaitPoint, journal: list[JournalRow]) -> bool:
        entries = (one.entry for one in journal if is_notification(one.entry.kind))
        arrived = {self.codec.notification_id(entry): entry for entry in entries}

        def known(identity: NotificationId) -> NotificationState:
            if identity not in arrived or is_repeatable(identity):
                return NotificationState.PENDING
            is_failure = isinstance(self.codec.outcome(arrived[identity]), Failure)
            return NotificationState.FAILURE if is_failure else NotificationState.SUCCESS

        return is_runnable(awaiting, known)


def _check_id(invocation: RawInvocationId, target: Target, idempotency_key: str | None) -> None:
    """Refuse an invocation that a repeated request would not find."""
    uuid = target.known_uuid(idempotency_key)
    if uuid is not None and invocation != raw_id(target.partition_key(idempotency_key, 0), uuid):
        raise Refused(Cause.FOREIGN_ID)
