"""An invocation moves to another deployment only with the journal that was checked."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from restate_node.protocol.partition.effects import Operated, RunInvocation
from restate_node.protocol.partition.stages import Stage
from restate_node.types import wal
from restate_node.types.data_format import Format
from restate_node.types.execution.invocations import RawInvocationId, raw_id
from restate_node.types.execution.journal import AwaitPoint
from restate_node.types.messages.invocations import ControlStatus
from restate_node.wire.wal import decode_record, encode_record, format_of_record
from tests.protocol.partition import ledger as sdk
from tests.protocol.partition.ledger import Ledger

OLD, NEW = wal.Pinned("dp_old", 6), wal.Pinned("dp_new", 6)
WAITING = wal.Suspended(AwaitPoint((1,)))


def begun(book: Ledger, end: wal.RunEnd | None) -> wal.Repinning:
    """An invocation that sleeps on the old deployment, as a check has read it."""
    call = book.call(sdk.service(), seed=5)
    sleep = sdk.sleep(book.now_ms + 10, 1)
    entries = (wal.ProposedEntry(sleep.kind, sleep.payload),)
    book.write(7, wal.AttemptProgress(call, book.record(call).run, entries, OLD, end))
    return wal.Repinning(call, 5, 2, NEW.deployment)


def repin(book: Ledger, change: wal.Repinning) -> ControlStatus:
    book.write(7, wal.Repin(b"t", change))
    return book.of(Operated)[-1].status


@pytest.mark.parametrize("end", [WAITING, wal.Paused()], ids=["suspended", "paused"])
def test_only_the_pin_changes(end: wal.RunEnd) -> None:
    """Goal: a move wakes nothing, and may be repeated. Method: compare the records."""
    book = Ledger()
    change = begun(book, end)
    before, runs = book.record(change.invocation), len(book.of(RunInvocation))
    book.now_ms += 5
    assert [repin(book, change), repin(book, change)] == [ControlStatus.DONE, ControlStatus.ALREADY]
    assert book.record(change.invocation) == before.with_(pinned=NEW)
    assert len(book.of(RunInvocation)) == runs


def test_the_former_run_adds_nothing() -> None:
    """Goal: the old code cannot extend a journal after the move. Method: a late report."""
    book = Ledger()
    change = begun(book, None)
    former = book.record(change.invocation).run
    assert repin(book, change) is ControlStatus.DONE
    book.report(change.invocation, sdk.run(2), run=former)
    record = book.record(change.invocation)
    assert (record.stage, record.entries, record.pinned) == (Stage.INVOKED, 2, NEW)
    assert book.of(RunInvocation)[-1].run == record.run == former + 1


def test_refusals() -> None:
    """Goal: no other journal than the checked one moves. Method: each way to differ from it."""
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


def test_the_record_has_format_4() -> None:
    """Goal: older releases stop before it. Method: encode and decode one."""
    envelope = wal.Envelope(None, 7, wal.Repin(b"t", begun(Ledger(), None)))
    record = encode_record(envelope)
    assert (format_of_record(record), decode_record(record)) == (Format.FOURTH, envelope)
