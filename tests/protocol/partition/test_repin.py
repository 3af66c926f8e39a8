"""An invocation moves to another deployment only with the journal that was checked. One that
cannot move is stranded.
"""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from restate_node.protocol.partition.effects import OperationApplied, RunInvocation
from restate_node.protocol.partition.invocations.operations import paused_by
from restate_node.protocol.partition.invocations.stages import Stage
from restate_node.types import wal
from restate_node.types.data_format import Format
from restate_node.types.execution.incidents import RECONCILER, Incident, StrandedReason
from restate_node.types.execution.invocations import RawInvocationId, Success, raw_id
from restate_node.types.execution.journal import AwaitPoint, MessageType
from restate_node.types.execution.progress import (
    Paused,
    PinnedDeployment,
    ProposedEntry,
    RunEnd,
    Suspended,
)
from restate_node.types.messages.invocations import ControlStatus
from tests.protocol.partition import ledger as sdk
from tests.protocol.partition.ledger import Ledger
from tests.protocol.partition.test_batched_operations import CANCELLATION, ledger

OLD, NEW = PinnedDeployment("dp_old", 6), PinnedDeployment("dp_new", 6)
WAITING = Suspended(AwaitPoint((1,)))


def begun(book: Ledger, end: RunEnd | None) -> wal.RepinTarget:
    """An invocation that sleeps on the old deployment, as a check has read it."""
    call = book.call(sdk.service(), seed=5)
    sleep = sdk.sleep(book.now_ms + 10, 1)
    entries = (ProposedEntry(sleep.kind, sleep.payload),)
    book.write(7, wal.AttemptProgress(call, book.record(call).run, entries, OLD, end))
    return wal.RepinTarget(call, 5, 2, NEW.deployment)


def repin(book: Ledger, change: wal.RepinTarget) -> ControlStatus:
    book.write(7, wal.Repin(b"t", change))
    return book.of(OperationApplied)[-1].status


@pytest.mark.parametrize("end", [WAITING, Paused()], ids=["suspended", "paused"])
def test_only_the_pin_changes(end: RunEnd) -> None:
    """Goal: a move wakes nothing, and may be repeated. How: compare the records."""
    book = Ledger()
    change = begun(book, end)
    before, runs = book.record(change.invocation), len(book.of(RunInvocation))
    book.now_ms += 5
    assert [repin(book, change), repin(book, change)] == [ControlStatus.DONE, ControlStatus.ALREADY]
    assert book.record(change.invocation) == before.with_(pinned=NEW)
    assert len(book.of(RunInvocation)) == runs


def test_the_former_run_adds_nothing() -> None:
    """Goal: the old code cannot extend a journal after the move. How: a late report."""
    book = Ledger()
    change = begun(book, None)
    former = book.record(change.invocation).run
    assert repin(book, change) is ControlStatus.DONE
    book.report(change.invocation, sdk.run(2), run=former)
    record = book.record(change.invocation)
    assert (record.stage, record.entries, record.pinned) == (Stage.INVOKED, 2, NEW)
    assert book.of(RunInvocation)[-1].run == record.run == former + 1


def test_refusals() -> None:
    """Goal: no other journal than the checked one moves. How: each way to differ from it."""
    book = Ledger()
    change = begun(book, WAITING)
    unknown: RawInvocationId = raw_id(7, 99)
    assert repin(book, replace(change, invocation=unknown)) is ControlStatus.NOT_FOUND
    assert repin(book, replace(change, random_seed=6)) is ControlStatus.CHANGED
    book.now_ms += 10
    book.fire_due()
    assert repin(book, change) is ControlStatus.CHANGED
    book.finish(change.invocation)
    assert repin(book, replace(change, entries=4)) is ControlStatus.NOT_RUNNING
    assert book.record(change.invocation).pinned == OLD


ARRIVALS = {
    "answer": (MessageType.CALL_COMPLETION, ControlStatus.DONE),
    "attach": (MessageType.ATTACH_INVOCATION_COMPLETION, ControlStatus.DONE),
    "promise": (MessageType.GET_PROMISE_COMPLETION, ControlStatus.DONE),
    "timer": (MessageType.SLEEP_COMPLETION, ControlStatus.DONE),
    "cancellation": (MessageType.SIGNAL_NOTIFICATION, ControlStatus.DONE),
    "result of a step": (MessageType.RUN_COMPLETION, ControlStatus.CHANGED),
    "command": (MessageType.RUN_COMMAND, ControlStatus.CHANGED),
}


@pytest.mark.parametrize("arrival", ARRIVALS)
def test_only_the_former_code_voids_a_check(arrival: str) -> None:
    """Goal: a parent moves while answers arrive, but only by the record of format 13."""
    book, (kind, expected) = Ledger(), ARRIVALS[arrival]
    change = begun(book, None)
    call = change.invocation
    if kind is MessageType.SIGNAL_NOTIFICATION:
        book.write(7, wal.Notify(call, CANCELLATION))
    elif expected is ControlStatus.CHANGED:
        book.report(call, sdk.run(2) if arrival == "command" else sdk.ran(2, b""))
    else:
        book.write(7, wal.Respond(call, 2, kind, None if arrival == "timer" else Success(b"")))
    assert repin(book, change) is ControlStatus.CHANGED
    book.write(7, wal.RepinNotified(b"t", change, book.record(call).run))
    assert book.of(OperationApplied)[-1].status is expected


def test_a_notification_that_wakes_voids_the_move() -> None:
    """Goal: the move does not end a run that has begun since the leader's decision."""
    book = Ledger()
    change = begun(book, WAITING)
    move = wal.RepinNotified(b"t", change, book.record(change.invocation).run)
    book.now_ms += 10
    book.fire_due()
    book.write(7, move)
    assert book.of(OperationApplied)[-1].status is ControlStatus.CHANGED


def strand(
    book: Ledger, invocation: RawInvocationId, pinned: PinnedDeployment = OLD
) -> ControlStatus:
    command = wal.PauseStranded(
        b"t", StrandedReason(invocation, pinned.deployment, "it differs"), None, None
    )
    book.write(7, command)
    return book.of(OperationApplied)[-1].status


@pytest.mark.parametrize("end", [None, WAITING], ids=["invoked", "suspended"])
def test_a_stranded_invocation_is_announced_once(end: RunEnd | None) -> None:
    """Goal: also if the request is repeated, and not after a move. How: three commands."""
    book = Ledger()
    invocation = begun(book, end).invocation
    results = [strand(book, invocation, pinned) for pinned in (NEW, OLD, OLD)]
    assert results == [ControlStatus.CHANGED, ControlStatus.DONE, ControlStatus.ALREADY]
    assert paused_by(book.record(invocation)) == RECONCILER
    assert [(one.status, one.message) for one in book.of(Incident)] == [("paused", "it differs")]


@pytest.mark.parametrize("written", [Format.FOURTH, Format.FIFTH])
def test_the_last_wait_stays_until_the_next_entry(written: Format) -> None:
    """Goal: only format 5 writes the new rows. How: a sleep ends, and the handler goes on."""
    book = ledger(written)
    invocation = begun(book, WAITING).invocation
    book.now_ms += 10
    book.fire_due()
    record = book.record(invocation)
    expected = WAITING.awaiting if written is Format.FIFTH else None
    assert (record.stage, record.awaiting) == (Stage.INVOKED, expected)
    book.report(invocation, sdk.run(2))
    assert book.record(invocation).awaiting is None
