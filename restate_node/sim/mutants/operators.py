"""Deliberate bugs in operations on invocations, and in the delivery of outcomes."""

from __future__ import annotations

from typing import Any

from restate_node.protocol.invocation.await_points import Known
from restate_node.protocol.partition.commands import invocation_control, progress, restart
from restate_node.protocol.partition.invocations import lifecycle
from restate_node.protocol.partition.invocations.stages import Stage
from restate_node.protocol.partition.rows.invocation_table import InvocationRecord
from restate_node.protocol.partition.rows.tables import TableReader
from restate_node.runtime.simulated.patching import (
    Original,
    patched,
    replaced,
)
from restate_node.sim.mutant import mutant
from restate_node.types.execution.invocations import RawInvocationId, Success
from restate_node.types.execution.journal import (
    CANCEL_SIGNAL,
    AwaitPoint,
    MessageType,
    NotificationId,
    SignalIndex,
)


@mutant(progress, "read_invocation")
def late_report_counts(
    inner: Original, tables: TableReader, invocation: RawInvocationId
) -> InvocationRecord | None:
    """What the last run of a paused or killed invocation still reports is taken for new (P11)."""
    record = inner(tables, invocation)
    if record is None or record.stage not in (Stage.PAUSED, Stage.COMPLETED):
        return record
    return record.with_(stage=Stage.INVOKED, run=record.run - 1)


@mutant(invocation_control, "stop_run")
def pause_is_only_said(*arguments: Any) -> InvocationRecord:
    """An operator gets the answer that an invocation is paused, but it continues (P13)."""
    *_, record, _stage = arguments
    return record


def _kept(*key: object) -> None:
    """The value is dropped."""


@mutant(invocation_control, "complete")
def killed_keeps_key(inner: Original, *arguments: object) -> None:
    """A killed invocation never releases the key of its object (V3)."""
    with patched([replaced(lifecycle, "leave_object", _kept)]):
        inner(*arguments)


@mutant(lifecycle, "wakes")
def cancel_wakes_nobody(
    inner: Original, point: AwaitPoint, arrived: NotificationId, known: Known
) -> bool:
    """A suspended invocation does not get the signal to cancel (P10)."""
    return arrived != SignalIndex(CANCEL_SIGNAL) and inner(point, arrived, known)


@mutant(lifecycle, "respond")
def attach_loses_outcome(inner: Original, *arguments: object) -> None:
    """An invocation that attached to another one gets its end without the outcome (P12)."""
    *receiver, kind, outcome, waiter_seed = arguments
    if kind is MessageType.ATTACH_INVOCATION_COMPLETION:
        outcome = Success(b"")
    inner(*receiver, kind, outcome, waiter_seed)


@mutant(restart, "begin")
def restart_is_only_said(*_: object) -> None:
    """An operator gets the answer that an invocation was restarted, but none begins (P9)."""
