"""An invocation's cap on attempts in records: format 11, and no byte while it is unset."""

from __future__ import annotations

from typing import get_args

import msgspec
import pytest

from restate_node.types import wal
from restate_node.types.data_format import Format
from restate_node.types.execution import schedules
from restate_node.types.execution.incidents import StrandedReason
from restate_node.types.execution.invocations import (
    CappedRetention,
    Invocation,
    InvocationLimits,
    RawInvocationId,
    Retention,
)
from restate_node.types.execution.progress import RETRY_AT, Callee, JournalEvent, ProposedEntry
from restate_node.types.execution.targets import Target, TargetKind
from restate_node.types.messages.invocations import ControlAction
from restate_node.wire.wal import decode_record, encode_record, format_of_record

ID = RawInvocationId(bytes(24))
TARGET = Target(TargetKind.SERVICE, "Shop", "order", "")


def commands_with(retention: InvocationLimits) -> list[wal.Command]:
    """A command for each place that can hold a retention."""
    call, hook = Invocation(ID, TARGET, b"", retention=retention), wal.Hook(ID, TARGET, retention)
    callee = Callee(ID, TARGET.kind, retention)
    entries = ProposedEntry(1, b"", is_scoped=True), ProposedEntry(1, b"", callee)
    schedule, first = schedules.Schedule("s", schedules.Timing(1), TARGET), schedules.FireTime(1, 1)
    update, reason = schedules.Update(schedule, retention, 0, first), StrandedReason(ID, "d", "")
    return [
        wal.Invoke(call),
        wal.Ingest(b"p", ((0, call),), False),
        wal.IngestWithBookmark(b"p", ((0, call),), False, b""),
        wal.AttemptProgress(ID, 1, entries, events=(JournalEvent(RETRY_AT, ""),)),
        wal.AttemptProgressWithHook(ID, 1, entries),
        wal.AttemptProgressWithHook(ID, 1, hook=hook),
        wal.AnnounceTimeout(ID, 1, hook),
        wal.PropagateEvent(ID, None, call),
        wal.PauseStranded(b"t", reason, None, hook),
        wal.PauseIncompatible(b"t", reason, None, hook, "me"),
        wal.ContinueWorkflow(wal.Restart(b"t", ID, ControlAction.RESTART_AS_NEW), call, None),
        wal.ChangeSchedule(1, "s", schedules.Create(schedule, retention, first)),
        wal.ChangeSchedule(1, "s", update),
        wal.ChangeSchedule(1, "s", schedules.ConditionalUpdate(schedule, update)),
        wal.AdvanceSchedule(b"t", 1, first, TARGET.kind, retention),
    ]


def can_hold_cap(command: type) -> bool:
    _, types = msgspec.json.schema_components([command])
    return CappedRetention.__name__ in types


def test_a_record_with_a_cap_has_format_11() -> None:
    """Goal: 0.10.0 stops at it, and does not ignore the cap. How: each such command."""
    commands = commands_with(CappedRetention(2, 1, 3))
    assert set(map(type, commands)) == set(filter(can_hold_cap, get_args(wal.Command)))
    for command in commands:
        record = encode_record(envelope := wal.Envelope(None, 0, command))
        assert (format_of_record(record), decode_record(record)) == (Format.ELEVENTH, envelope)


def test_a_record_without_a_cap_keeps_its_format() -> None:
    """Goal: a cluster without the option can go back to 0.10.0. How: the same commands."""
    for command in commands_with(Retention(2, 1)):
        is_new = isinstance(getattr(command, "change", None), schedules.ConditionalUpdate)
        assert is_new or encode_record(wal.Envelope(None, 0, command))[0] < Format.ELEVENTH


@pytest.mark.parametrize("numbers", [(), (0, 0), (5, 0), (5, 4)])
def test_a_retention_without_a_cap_keeps_its_bytes(numbers: tuple[int, ...]) -> None:
    """Goal: replicas of two releases write equal rows. How: also values that equal the defaults."""
    assert msgspec.msgpack.encode(Retention(*numbers)) == msgspec.msgpack.encode(numbers or (0, 0))
