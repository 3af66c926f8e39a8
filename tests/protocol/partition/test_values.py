"""A large value is kept as long as a row refers to it, and for `KEPT_MS` after that."""

from __future__ import annotations

import pytest

from restate_node.protocol.partition.effects import (
    ArgumentMissing,
    InvocationAccepted,
    OperationApplied,
)
from restate_node.protocol.partition.object_state import state_version
from restate_node.protocol.partition.rows.tables import (
    StateEntry,
    StateOwner,
    read_large_values,
    rows_of,
)
from restate_node.protocol.partition.rows.value_table import KEPT_MS, PIECE, SENDER, VALUE, whole
from restate_node.types import wal
from restate_node.types.execution.invocations import (
    Caller,
    Invocation,
    RawInvocationId,
    Retention,
    Success,
    raw_id,
)
from restate_node.types.execution.journal import SignalIndex
from restate_node.types.execution.large_values import MARK, Piece, Reference
from restate_node.types.ids import PartitionId
from restate_node.types.messages.invocations import ControlAction, ControlStatus
from restate_node.types.partition_keys import partition_key_of_key
from restate_node.types.partitions import KeyRange
from restate_node.types.producers import PartitionProducer
from restate_node.wire import journal_codec
from tests.protocol.partition import ledger as sdk
from tests.protocol.partition.ledger import Ledger

CALL = raw_id(7, 1)
LARGE = Reference(MARK + bytes(12))
PIECES = [b"one ", b"two ", b"three"]
CONTENT = b"".join(PIECES)
MESSAGE = PartitionProducer(PartitionId(3), 5)


def send(
    book: Ledger, *numbers: int, sender: wal.ValueSender | PartitionProducer | None = None
) -> None:
    for number in numbers:
        book.write(7, wal.StorePiece(Piece(LARGE, number, PIECES[number]), sender))


def send_from(book: Ledger, invocation: RawInvocationId) -> None:
    send(book, 0, 1, 2, sender=wal.ValueSender(invocation, book.record(invocation).run))


def submit(book: Ledger) -> None:
    book.write(7, wal.Invoke(Invocation(CALL, sdk.service(), LARGE, retention=sdk.KEPT, pieces=3)))


def outlasts_timers(book: Ledger) -> bool:
    """Whether the value, which is complete now, still is after `KEPT_MS`. If not, no row stays."""
    assert whole(book.rows, LARGE) == CONTENT
    book.now_ms += KEPT_MS
    book.fire_due()
    if whole(book.rows, LARGE) == CONTENT:
        return True
    assert_no_value(book)
    return False


def assert_no_value(book: Ledger) -> None:
    assert [row for kind in (VALUE, PIECE, SENDER) for row in rows_of(book.rows, kind)] == []
    assert read_large_values(book.rows, book.partition.id) == 0


@pytest.mark.parametrize("numbers", [(0, 1, 2), (1, 0, 0, 2, 1, 1, 0, 2, 1, 2)])
def test_journals_hold_an_argument(numbers: tuple[int, ...]) -> None:
    """Goal: the last holder counts. How: pieces come once or again, also after the call; the
    call is restarted, and both invocations are purged.
    """
    book, new = Ledger(), raw_id(7, 2)
    send(book, *numbers)
    submit(book)
    send(book, 0)
    book.finish(CALL)
    book.write(7, wal.ApplyControl(b"t", CALL, ControlAction.RESTART_AS_NEW, None, new))
    book.write(7, wal.ApplyControl(b"t", CALL, ControlAction.PURGE))
    assert outlasts_timers(book)
    book.finish(new)
    book.write(7, wal.ApplyControl(b"t", new, ControlAction.PURGE))
    assert not outlasts_timers(book)


def test_pieces_without_a_call_are_deleted() -> None:
    """Goal: clients that leave fill no disk."""
    book = Ledger()
    send(book, 0, 1, 2)
    assert not outlasts_timers(book)


@pytest.mark.parametrize("sent", [(), (0, 1)])
def test_a_call_without_its_argument_has_no_effect(sent: tuple[int, ...]) -> None:
    """Goal: no handler runs with a part of its input. How: pieces are missing."""
    book = Ledger()
    send(book, *sent)
    submit(book)
    assert book.find(CALL) is None
    assert book.of(InvocationAccepted) == []
    assert book.of(ArgumentMissing) == [ArgumentMissing(CALL, 0)]


@pytest.mark.parametrize(
    ("sent", "status"), [(2, ControlStatus.NOT_FOUND), (3, ControlStatus.DONE)]
)
def test_a_signal_needs_all_its_pieces(sent: int, status: ControlStatus) -> None:
    """Goal: the client learns whether its awakeable is resolved. How: a piece is missing."""
    book = Ledger()
    call = book.call(sdk.service())
    send(book, *range(sent))
    notify = wal.Notify(call, journal_codec.signal(SignalIndex(17), Success(LARGE)))
    book.write(7, wal.NotifyInPieces(notify, 3, b"t"))
    assert book.of(OperationApplied) == [OperationApplied(b"t", status)]
    assert book.record(call).entries == 1 + (status is ControlStatus.DONE)


def test_state_holds_a_value_and_has_the_version_of_its_content() -> None:
    """Goal: state outlasts the journal, and operators can replace it. How: a patch that expects
    the version of what a query shows.
    """
    book, key = Ledger(), partition_key_of_key("k")
    call = book.call(sdk.exclusive(), retention=Retention())
    send_from(book, call)
    book.report(call, sdk.set_state("a", LARGE))
    book.finish(call)
    assert outlasts_timers(book)
    version = state_version([StateEntry(StateOwner(key, "Counter", "k"), "a", CONTENT)])
    book.write(key, wal.EnqueueStatePatch("Counter", "k", {"a": b"small"}, version))
    assert not outlasts_timers(book)


@pytest.mark.parametrize("holder", ["promise", "outcome"])
def test_a_workflow_holds_a_value_without_its_journal(holder: str) -> None:
    """Goal: promises and outcomes are holders. How: only the outcome has a retention."""
    book = Ledger()
    call = book.call(sdk.workflow(), retention=Retention(sdk.DAY_MS))
    send_from(book, call)
    book.report(call, sdk.complete_promise("p", LARGE if holder == "promise" else b"", 1))
    book.finish(call, LARGE if holder == "outcome" else b"")
    assert outlasts_timers(book)
    book.write(7, wal.ApplyControl(b"t", call, ControlAction.PURGE))
    assert not outlasts_timers(book)


def test_a_run_holds_what_it_sends() -> None:
    """Goal: a report may come at any time, but not after its run. How: kill the run."""
    book = Ledger()
    call = book.call(sdk.service())
    send_from(book, call)
    assert outlasts_timers(book)
    book.write(7, wal.ApplyControl(b"t", call, ControlAction.KILL))
    assert not outlasts_timers(book)
    send(book, 0, sender=wal.ValueSender(call, 1))
    assert_no_value(book)


def test_the_outbox_holds_a_result_until_it_is_delivered() -> None:
    """Goal: the other log may be unavailable for long. How: a callee without retention."""
    book, caller = Ledger(KeyRange(0, 10)), Caller(raw_id(99, 1), sdk.service(), 1)
    book.write(7, wal.Invoke(Invocation(CALL, sdk.service(), b"", caller=caller)))
    send_from(book, CALL)
    book.finish(CALL, LARGE)
    assert outlasts_timers(book) and outlasts_timers(book)
    book.write(7, wal.TruncateOutbox(1))
    assert not outlasts_timers(book)


def test_another_partition_holds_what_it_sends_until_its_message_comes() -> None:
    """Goal: a late message finds its value, and a duplicate leaves none. How: a message that
    has no effect, and its pieces again.
    """
    book = Ledger()
    send(book, 0, 1, 2, sender=MESSAGE)
    assert outlasts_timers(book)
    book.write(7, wal.Terminate(CALL), MESSAGE)
    assert not outlasts_timers(book)
    send(book, 0, 1, 2, sender=MESSAGE)
    assert_no_value(book)


def test_a_value_that_looks_like_a_reference_is_a_plain_value() -> None:
    """Goal: users may store any bytes. How: write and replace it beside a large value."""
    book, alike = Ledger(), MARK + b"x" * 12
    send(book, 0, 1, 2)
    call = book.call(sdk.exclusive(), alike)
    book.report(call, sdk.set_state("a", alike), sdk.set_state("a", MARK))
    assert whole(book.rows, alike) == alike
    assert not outlasts_timers(book)
