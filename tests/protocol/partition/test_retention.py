"""What a partition deletes of an ended invocation, and when."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from restate_node.protocol.partition.rows.tables import write_format
from restate_node.types import wal
from restate_node.types.data_format import HIGHEST_FORMAT, Format
from restate_node.types.execution.invocations import (
    ANSWER_KEPT_MS,
    CANCELLED,
    RawInvocationId,
    Retention,
    raw_id,
)
from restate_node.types.execution.journal import MessageType
from restate_node.types.execution.progress import Callee, ProposedEntry
from restate_node.types.execution.stream_rows import StreamWrite
from restate_node.types.messages.invocations import ControlAction
from tests.protocol.partition import ledger as sdk
from tests.protocol.partition.ledger import DAY_MS, KEPT, Ledger
from tests.protocol.partition.test_forgotten_invocations import HOUR_MS, NOTHING, SHORT, operate
from tests.protocol.partition.test_journal_events import failed


@pytest.fixture
def book() -> Ledger:
    book = Ledger()
    book.rows.write([write_format(book.partition.id, HIGHEST_FORMAT)])
    return book


def wait(book: Ledger, duration_ms: int) -> None:
    book.now_ms += duration_ms
    book.fire_due()


def from_ingress(book: Ledger, retention: Retention) -> RawInvocationId:
    return book.call(sdk.service(), retention=retention)


def from_handler(book: Ledger, retention: Retention) -> RawInvocationId:
    callee, target = raw_id(7, 99), sdk.service()
    send = sdk.call(target, callee, 1, None)
    entry = ProposedEntry(send.kind, send.payload, Callee(callee, target.kind, retention))
    book.report(book.call(target), entry)
    return callee


@pytest.mark.parametrize(
    ("begin", "retention", "streams", "kept_ms"),
    [
        (from_ingress, KEPT, True, DAY_MS),
        (from_ingress, SHORT, False, ANSWER_KEPT_MS),
        (from_ingress, NOTHING, False, ANSWER_KEPT_MS),
        (from_handler, SHORT, False, SHORT.outcome_ms),
        (from_handler, NOTHING, False, 0),
        (from_handler, NOTHING, True, ANSWER_KEPT_MS),
    ],
)
def test_the_last_row_goes_on_time(
    book: Ledger, begin: Callable, retention: Retention, streams: bool, kept_ms: int
) -> None:
    """Goal: only an ingress or the readers of a stream extend a retention, and no row outlasts it.
    How: a call with a failed attempt and a step; look for its id in all keys.
    """
    call = begin(book, retention)
    failed(book, call)
    if streams:
        chunk = StreamWrite("answer", "w", 0, (b'"a"',))
        book.write(7, wal.WriteStream(call, 1, chunk, replaces=False))
    book.report(call, sdk.run(1), sdk.ran(1, b"done"))
    book.finish(call)
    if kept_ms:
        wait(book, kept_ms - 1)
        assert book.find(call) is not None
        wait(book, 1)
    assert [key for key in book.rows.rows if call in key] == []


@pytest.mark.parametrize("retention", [Retention(DAY_MS, 0), Retention(DAY_MS, 1000), SHORT, KEPT])
def test_a_deleted_journal_counts_no_entries(book: Ledger, retention: Retention) -> None:
    """Goal: the record promises no entry that is gone. How: each way to lose only the journal."""
    call = from_ingress(book, retention)
    book.finish(call)
    if retention is KEPT:
        operate(book, call, ControlAction.PURGE_JOURNAL)
    wait(book, SHORT.outcome_ms)
    assert (book.kinds(call), book.record(call).entries, book.record(call).commands) == ([], 0, 0)


@pytest.mark.parametrize("is_reused", [False, True])
def test_the_timer_of_a_purged_journal_deletes_nothing(book: Ledger, is_reused: bool) -> None:
    """Goal: above all not the journal of a later call with that id. How: it ends a moment later."""
    retention = Retention(DAY_MS, HOUR_MS)
    call = from_ingress(book, retention)
    book.finish(call)
    operate(book, call, ControlAction.PURGE)
    wait(book, 1)
    if is_reused:
        book.finish(book.call(sdk.service(), invocation=call, retention=retention))
    wait(book, HOUR_MS - 1)
    assert bool(book.kinds(call)) is is_reused


@pytest.mark.parametrize(("retention", "state"), [(NOTHING, {}), (KEPT, {"paid": b"1"})])
def test_the_state_of_a_workflow_has_its_retention(
    book: Ledger, retention: Retention, state: dict
) -> None:
    """Goal: the next run with that key inherits nothing. How: look right after the end."""
    call = book.call(sdk.workflow(), retention=retention)
    book.report(call, sdk.set_state("paid", b"1"))
    book.finish(call)
    assert book.state("Flow", "k") == state


def test_a_repeated_request_revives_no_cancelled_call(book: Ledger) -> None:
    """Goal: also if the call has never begun. How: its ingress asks again at the last moment."""
    call = book.call(sdk.service(), seed=1, start_at_ms=book.now_ms + HOUR_MS)
    operate(book, call, ControlAction.CANCEL)
    wait(book, ANSWER_KEPT_MS - 1)
    book.call(sdk.service(), seed=1, invocation=call)
    assert book.outcome(call) == CANCELLED


@pytest.mark.parametrize("written", [Format.TWELFTH, Format.THIRTEENTH])
def test_only_format_13_answers_the_waiters_of_deleted_promises(written: Format) -> None:
    """Goal: replicas of the former release compute the same rows. How: a purge."""
    book = Ledger()
    book.rows.write([write_format(book.partition.id, written)])
    workflow, waiter = book.call(sdk.workflow()), book.call(sdk.workflow_shared())
    book.report(waiter, sdk.get_promise("link", 1))
    book.finish(workflow)
    book.write(0, wal.ApplyControl(b"", workflow, ControlAction.PURGE))
    is_answered = MessageType.GET_PROMISE_COMPLETION in book.kinds(waiter)
    assert is_answered is (written is Format.THIRTEENTH)
