"""Moves an invocation to another deployment, whose code has replayed its journal.

An invocation that cannot move is paused instead, if its deployment has no worker.

Invariant: a deployment gets only a journal that it was checked against, and then extends it alone.
So the former deployment must have added nothing since the check, and its run ends here.

Notifications from outside may follow the check: answers of calls, timers, promises and signals.
They could as well have come after the move. The result of a step is different, since the former
code has produced it.
"""

from __future__ import annotations

from typing import Final

from restate_node.protocol.partition.apply_context import ApplyContext, Commands
from restate_node.protocol.partition.effects import OperationApplied
from restate_node.protocol.partition.invocations.incidents import announce
from restate_node.protocol.partition.invocations.journal_events import paused_as_stranded
from restate_node.protocol.partition.invocations.lifecycle import run, stop, with_wait
from restate_node.protocol.partition.invocations.operations import note_operation
from restate_node.protocol.partition.invocations.stages import STAGES, Stage
from restate_node.protocol.partition.rows.invocation_table import (
    InvocationRecord,
    find_invocation,
    write_invocation,
)
from restate_node.protocol.partition.rows.journal_table import read_journal, write_event
from restate_node.protocol.partition.rows.tables import TableReader
from restate_node.types.execution.attempts import ErrorCode
from restate_node.types.execution.incidents import RECONCILER
from restate_node.types.execution.journal import MessageType, is_notification
from restate_node.types.execution.progress import Paused, PinnedDeployment
from restate_node.types.messages.invocations import ControlAction, ControlStatus
from restate_node.types.wal import (
    AttemptProgressWithHook,
    PauseIncompatible,
    PauseStranded,
    Repin,
    RepinNotified,
    RepinTarget,
)


def repin(context: ApplyContext, command: Repin) -> None:
    """Pin an invocation to another deployment or refuse, and send the result to the caller."""
    context.effects.append(OperationApplied(command.ticket, _repin(context, command), None))


def is_as_checked(record: InvocationRecord, change: RepinTarget) -> bool:
    """Whether the invocation's journal is unchanged since its replay check.

    The number of entries is enough to tell, because journals only grow. The random seed
    distinguishes a later invocation with the same id.
    """
    return (record.random_seed, record.entries) == (change.random_seed, change.entries)


def was_only_notified(tables: TableReader, record: InvocationRecord, change: RepinTarget) -> bool:
    """Whether the journal has grown since its check, and only by notifications from outside."""
    if record.random_seed != change.random_seed or record.entries <= change.entries:
        return False
    added = read_journal(tables, change.invocation, record.entries, change.entries)
    return all(
        is_notification(one.kind) and one.kind != MessageType.RUN_COMPLETION for one in added
    )


def _repin(context: ApplyContext, command: Repin) -> ControlStatus:
    change = command.change
    record = find_invocation(context.rows, change.invocation)
    if record is None:
        return ControlStatus.NOT_FOUND
    if record.pinned is not None and record.pinned.deployment == change.deployment:
        return ControlStatus.ALREADY
    if record.stage is Stage.COMPLETED:
        return ControlStatus.NOT_RUNNING
    may_grow = isinstance(command, RepinNotified) and command.run == record.run
    is_unchanged = is_as_checked(record, change) or (
        may_grow and was_only_notified(context.rows, record, change)
    )
    if record.pinned is None or not is_unchanged:
        return ControlStatus.CHANGED
    moved = record.with_(pinned=PinnedDeployment(change.deployment, record.pinned.protocol_version))
    if moved.stage is Stage.INVOKED:
        run(context, change.invocation, moved)  # Replicas drop the reports of the former run.
    else:
        context.put(write_invocation(change.invocation, moved))
    return ControlStatus.DONE


def strand(context: ApplyContext, command: PauseStranded) -> None:
    """Pause an invocation whose deployment has no worker, and announce the incident.

    The request may be refused. In both cases, the caller gets the result.
    """
    context.effects.append(OperationApplied(command.ticket, _strand(context, command), None))


def _strand(context: ApplyContext, command: PauseStranded) -> ControlStatus:
    change, invocation = command.change, command.change.invocation
    record = find_invocation(context.rows, invocation)
    if record is None:
        return ControlStatus.NOT_FOUND
    by = command.by if isinstance(command, PauseIncompatible) else RECONCILER
    if record.pinned.deployment != change.deployment if record.pinned else by == RECONCILER:
        return ControlStatus.CHANGED
    if record.stage is Stage.PAUSED:
        return ControlStatus.ALREADY
    if Stage.PAUSED not in STAGES[record.stage].successors:
        return ControlStatus.NOT_RUNNING
    code = ErrorCode.NO_DEPLOYMENT if by == RECONCILER else ErrorCode.JOURNAL_MISMATCH
    for event in paused_as_stranded(record, change.reason, context.now_ms, code):
        context.put(write_event(invocation, record.events, event))
        record = record.with_(events=record.events + 1)
    if (wait := command.last_wait) is not None and record.stage is Stage.INVOKED:
        record = with_wait(context, invocation, record, wait)
    report = AttemptProgressWithHook(invocation, record.run, (), None, Paused(), hook=command.hook)
    announce(context, report, record)
    stop(context, invocation, record, Stage.PAUSED)
    note_operation(context, invocation, ControlAction.PAUSE, by)
    return ControlStatus.DONE


COMMANDS: Final[Commands] = {
    Repin: repin,
    RepinNotified: repin,
    PauseStranded: strand,
    PauseIncompatible: strand,
}
