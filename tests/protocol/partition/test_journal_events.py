"""The journal events that explain why an invocation was paused."""

from __future__ import annotations

import json

import pytest

from restate_node.protocol.partition.invocations.journal_events import (
    failure_of_pause,
    last_transient_error,
)
from restate_node.protocol.partition.rows.journal_table import events_of
from restate_node.types import wal
from restate_node.types.execution.invocations import CANCELLED, RawInvocationId
from restate_node.types.execution.progress import RETRY_AT, JournalEvent, Paused, RunEnd
from restate_node.types.messages.invocations import ControlAction
from tests.protocol.partition import ledger as sdk
from tests.protocol.partition.ledger import Ledger

FAILURE = {"error_code": 500, "error_message": "boom", "related_command_type": "Run"}


def failed(book: Ledger, call: RawInvocationId, end: RunEnd | None = None) -> None:
    """Report a failed attempt as the invoker does. With `end`, also report that it gave up."""
    events = [JournalEvent("TransientError", json.dumps({"ty": "TransientError", **FAILURE}))]
    if end is not None:
        content = {"ty": "Paused", "last_failure": FAILURE}
        events.append(JournalEvent("Paused", json.dumps(content)))
    run = book.record(call).run
    book.write(7, wal.AttemptProgress(call, run, (), None, end, tuple(events)))


def pause(book: Ledger, call: RawInvocationId) -> None:
    book.write(7, wal.ApplyControl(b"t", call, ControlAction.PAUSE))


def last_failure(book: Ledger, call: RawInvocationId) -> object:
    return failure_of_pause(book.rows, call, book.record(call))


@pytest.mark.parametrize("is_by_hand", [True, False])
def test_the_last_failure_is_reported(is_by_hand: bool) -> None:
    """Goal: operators can read why a paused invocation failed. How: an attempt fails; pause."""
    book = Ledger()
    call = book.call(sdk.service())
    failed(book, call, None if is_by_hand else Paused())
    if is_by_hand:
        pause(book, call)
    assert last_failure(book, call) == FAILURE
    [_, event] = events_of(book.rows, call)
    assert (event.after_index, event.kind) == (0, "Paused")
    assert json.loads(event.content) == {"ty": "Paused", "last_failure": FAILURE}


def test_what_was_overcome_is_not_reported() -> None:
    """Goal: a failure that was followed by progress, or by an earlier pause, is no reason. How:
    pause one that never failed; that went on after it had; and that was resumed since.
    """
    book = Ledger()
    fine, overcome, resumed = (book.call(sdk.service()) for _ in range(3))
    failed(book, overcome)
    book.report(overcome, sdk.run(1))
    failed(book, resumed, Paused())
    book.write(7, wal.ApplyControl(b"t", resumed, ControlAction.RESUME))
    for call in (fine, overcome, resumed):
        pause(book, call)
        assert last_failure(book, call) is None
        last = list(events_of(book.rows, call))[-1]
        assert json.loads(last.content) == {"ty": "Paused"}
        assert last.after_index == book.record(call).entries - 1


def test_one_pause_is_one_event() -> None:
    """Goal: pausing what is paused notes nothing. How: pause twice."""
    book = Ledger()
    call = book.call(sdk.service())
    pause(book, call)
    pause(book, call)
    assert len(list(events_of(book.rows, call))) == book.record(call).events == 1


@pytest.mark.parametrize("action", [ControlAction.RESUME, ControlAction.CANCEL])
def test_the_due_time_of_a_retry(action: ControlAction) -> None:
    """Goal: it adds no event, and an operator ends it. How: store two times."""
    book = Ledger()
    failed(book, call := book.call(sdk.service()))
    for at_ms in (5, 7):
        due = (JournalEvent(RETRY_AT, str(at_ms)),)
        book.write(7, wal.AttemptProgress(call, book.record(call).run, events=due))
    [event] = events_of(book.rows, call)
    assert json.loads(event.content)["retry_at_ms"] == 7
    book.write(7, wal.ApplyControl(b"t", call, action))
    assert "retry_at_ms" not in last_transient_error(book.rows, call, book.record(call))


def test_only_the_job_that_the_leader_has_seen_ends() -> None:
    """Goal: a late record ends no other run or invocation. How: another run, another seed."""
    book = Ledger()
    record = book.record(call := book.call(sdk.service()))
    book.write(7, wal.EndCancelledJob(call, record.run + 1, record.random_seed))
    book.write(7, wal.EndCancelledJob(call, record.run, record.random_seed + 1))
    assert book.outcome(call) is None
    book.write(7, wal.EndCancelledJob(call, record.run, record.random_seed))
    assert book.outcome(call) == CANCELLED
