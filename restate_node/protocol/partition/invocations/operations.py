"""Notes in the record of an invocation what operators have done to it, such as a kill or a restart.

Used by `invocation_control`, `repin` and `restart` of `protocol.partition.commands`.
"""

from __future__ import annotations

from typing import Final

from msgspec.structs import astuple

from restate_node.protocol.partition.apply_context import ApplyContext
from restate_node.protocol.partition.invocations.stages import Stage
from restate_node.protocol.partition.rows.invocation_table import (
    AuditedRecord,
    InvocationRecord,
    Operation,
    RestartedRecord,
    read_invocation,
    write_invocation,
)
from restate_node.types.execution.invocations import RawInvocationId
from restate_node.types.messages.invocations import ControlAction
from restate_node.types.wal import Restart

OPERATIONS_MAX: Final = 8
"""The most operations that a record keeps: the newest. The record is written at each step of its
handler, so it must be small."""
NOTED: Final = {
    ControlAction.KILL: "kill",
    ControlAction.CANCEL: "cancel",
    ControlAction.PAUSE: "pause",
    ControlAction.RESUME: "resume",
    ControlAction.RESTART_AS_NEW: "restart-as-new",
    ControlAction.RETRY: "retry",
}


def operations_of(record: InvocationRecord) -> tuple[Operation, ...]:
    """The operations of operators on the invocation, oldest first."""
    return record.operations if isinstance(record, AuditedRecord) else ()


def paused_by(record: InvocationRecord) -> str | None:
    """The operator who has paused the invocation, while it is paused."""
    operations = operations_of(record)
    if (
        record.stage is Stage.PAUSED
        and operations
        and operations[-1].control is ControlAction.PAUSE
    ):
        return operations[-1].by
    return None


def note_operation(
    context: ApplyContext, invocation: RawInvocationId, control: ControlAction, by: str
) -> None:
    """Add an operator's action to the invocation's audit trail, if the invocation still exists."""
    record = read_invocation(context.rows, invocation)
    if record is not None and control in NOTED:
        operations = (*operations_of(record), Operation(control, by, context.now_ms))
        if not isinstance(record, AuditedRecord):
            record = AuditedRecord(*astuple(record))
        noted = record.with_(operations=operations[-OPERATIONS_MAX:])
        context.put(write_invocation(invocation, noted))


def restarted_as(record: InvocationRecord) -> RawInvocationId | None:
    """The id of the invocation that this invocation's last restart has created, or None."""
    return record.restarted_as if isinstance(record, RestartedRecord) else None


def is_restarted(record: InvocationRecord) -> bool:
    """Whether the invocation was restarted.

    Before format 4, a restart left only an audit entry, in both the former and the new invocation.
    So if this invocation was itself created by a restart, one such entry does not count.
    """
    notes = sum(one.control is ControlAction.RESTART_AS_NEW for one in operations_of(record))
    return restarted_as(record) is not None or notes > (record.restarted_from is not None)


def result_of(context: ApplyContext, request: Restart) -> RawInvocationId | None:
    """The invocation that this restart request has already created, if the request is a retry."""
    record = read_invocation(context.rows, request.invocation)
    if isinstance(record, RestartedRecord) and record.restart_request == request.new_invocation:
        return record.restarted_as
    return None


def note_restart(context: ApplyContext, request: Restart, new: RawInvocationId) -> None:
    """Link the former invocation to the new one, unless it was deleted meanwhile."""
    record = read_invocation(context.rows, request.invocation)
    if record is not None and record.stage is Stage.COMPLETED:
        if not isinstance(record, RestartedRecord):
            record = RestartedRecord(*astuple(record))
        linked = record.with_(restarted_as=new, restart_request=request.new_invocation)
        context.put(write_invocation(request.invocation, linked))
