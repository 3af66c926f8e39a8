"""Notes in the record of an invocation who has killed, cancelled, paused, resumed or restarted it.

Used by `protocol.partition.commands.operate`.
"""

from __future__ import annotations

from typing import Final

from msgspec.structs import astuple

from restate_node.protocol.partition.invocation_table import (
    InvocationRecord,
    OperatedRecord,
    Operation,
    read_invocation,
    write_invocation,
)
from restate_node.protocol.partition.machine import Machine
from restate_node.types.execution.invocations import RawInvocationId
from restate_node.types.messages.invocations import Control

OPERATIONS_MAX: Final = 8
"""The newest stay. The record is written at each step of its handler, so it must be small."""
NOTED: Final = {
    Control.KILL: "kill",
    Control.CANCEL: "cancel",
    Control.PAUSE: "pause",
    Control.RESUME: "resume",
    Control.RESTART_AS_NEW: "restart-as-new",
}


def operations_of(record: InvocationRecord) -> tuple[Operation, ...]:
    """The oldest first."""
    return record.operations if isinstance(record, OperatedRecord) else ()


def note_operation(
    machine: Machine, invocation: RawInvocationId, control: Control, by: str
) -> None:
    """Add an operation that has just been applied, unless it has deleted the invocation."""
    record = read_invocation(machine.rows, invocation)
    if record is not None and control in NOTED:
        operations = (*operations_of(record), Operation(control, by, machine.now_ms))
        noted = OperatedRecord(*astuple(record)).with_(operations=operations[-OPERATIONS_MAX:])
        machine.put(write_invocation(invocation, noted))
