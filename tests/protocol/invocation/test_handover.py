"""Who is deferred after a move of a leader, and when each side of a handover gives up."""

from __future__ import annotations

import pytest

from restate_node.protocol.invocation.handover import (
    ANSWER_REPORTS_MAX,
    Answers,
    DeferralEnd,
    DeferralOutcome,
    Deferrals,
    HandoverDeadline,
)
from restate_node.protocol.partition.effects import EntriesStored, RunInvocation, StopRun
from restate_node.types.execution.journal import MessageType
from restate_node.types.messages.handover import (
    ALL_AWAITED,
    KeptRun,
    LateReport,
    LateReports,
    TakeReports,
)
from restate_node.types.wal import AttemptProgress

A, B, C = b"a", b"b", b"c"
FINISHED, GIVEN_UP = DeferralOutcome
A_RUNS = LateReports((), (A,), (KeptRun(A, 1, 7),))
NOTIFIED = EntriesStored(A, 1, 3, 2, ())
REPORTED = EntriesStored(A, 1, 3, 2, (), is_report=True)
STOPPED, RESTARTED = StopRun(A), RunInvocation(A, 2, "Shop", "order")


def test_the_first_answer_says_who_is_deferred():
    """Goal: all wait for it, and only those with an attempt or a report wait longer."""
    deferrals = Deferrals()
    assert deferrals.has(C) and deferrals.awaited() is None and not deferrals.is_over
    first = LateReports((LateReport(B, AttemptProgress(B, 1)),), (A,), A_RUNS.kept)
    assert deferrals.begin(first) == [B, A]
    assert [deferrals.accepts(one) for one in (A, B, C)] == [True, True, False]
    assert deferrals.end(None, first) == [DeferralEnd(B, True, None)]
    assert [deferrals.has(one) for one in (A, B, C)] == [True, False, False]
    assert deferrals.end((A,), LateReports((), (C,))) == [DeferralEnd(A, True, FINISHED)]
    assert deferrals.is_over and not deferrals.accepts(A) and not deferrals.accepts(C)


@pytest.mark.parametrize("is_before_first_answer", [False, True])
@pytest.mark.parametrize(
    ("effects", "accepts", "end"),
    [
        ([], True, None),
        ([REPORTED], True, None),
        ([StopRun(B), RunInvocation(B, 2, "Shop", "order")], True, None),
        ([NOTIFIED], True, DeferralEnd(A, True, GIVEN_UP)),
        ([STOPPED], False, DeferralEnd(A, True, GIVEN_UP)),
        ([STOPPED, NOTIFIED], False, DeferralEnd(A, True, GIVEN_UP)),
        ([RESTARTED], False, DeferralEnd(A, False, GIVEN_UP)),
        ([RESTARTED, STOPPED], False, DeferralEnd(A, False, GIVEN_UP)),
    ],
)
def test_what_the_log_does_to_a_deferral(effects, accepts, end, is_before_first_answer):
    """Goal: the former leader is told first, and cannot prolong the deferral."""
    deferrals = Deferrals()
    deferrals.applied(effects if is_before_first_answer else ())
    deferrals.begin(A_RUNS)
    deferrals.applied(() if is_before_first_answer else effects)
    assert deferrals.accepts(A) == accepts
    assert deferrals.end(None, A_RUNS) == []
    assert deferrals.awaited() == (() if end else (A,))
    assert deferrals.end(deferrals.awaited(), A_RUNS) == ([end] if end else [])


@pytest.mark.parametrize(
    ("event", "answer", "outcome"),
    [
        (lambda deferrals: None, None, GIVEN_UP),
        (lambda deferrals: deferrals.void(A), LateReports(), GIVEN_UP),
        (lambda deferrals: deferrals.applied([NOTIFIED]), LateReports(), FINISHED),
    ],
)
def test_an_event_during_a_request(event, answer, outcome):
    """Goal: an attempt has finished only if its reports count. How: a table."""
    deferrals = Deferrals()
    deferrals.begin(A_RUNS)
    awaited = deferrals.awaited()
    event(deferrals)
    assert deferrals.end(awaited, answer) == [DeferralEnd(A, True, outcome)]


@pytest.mark.parametrize(
    ("kinds", "entries_seen", "is_awaited", "is_excused"),
    [
        ([], 2, True, False),
        ([MessageType.RUN_COMMAND, MessageType.RUN_COMPLETION], 2, True, False),
        ([MessageType.CALL_INVOCATION_ID_COMPLETION], 2, True, False),
        ([MessageType.GET_LAZY_STATE_COMPLETION], 2, True, False),
        ([MessageType.RUN_COMMAND, MessageType.SLEEP_COMPLETION], 2, False, True),
        ([MessageType.CALL_COMPLETION], 2, False, True),
        ([MessageType.SIGNAL_NOTIFICATION], 2, False, True),
        ([MessageType.SLEEP_COMPLETION], None, False, False),
    ],
)
def test_what_a_missed_entry_does_to_a_deferral(kinds, entries_seen, is_awaited, is_excused):
    """Goal: only news from outside ends it, and excuses only a handler that would have got it."""
    deferrals = Deferrals()
    deferrals.begin(LateReports((), (A,), (KeptRun(A, 1, 7, entries_seen),)))
    deferrals.missed(A, kinds)
    assert (deferrals.awaited() == (A,), deferrals.excuses_failure(A)) == (is_awaited, is_excused)


def test_what_the_former_leader_answers():
    """Goal: each report is forgotten once, and none early. How: two requests, one repeated."""
    answers, reports = Answers(A_RUNS.kept), [LateReport(B, AttemptProgress(B, 1))] * 65
    first, second = TakeReports(0, 1, 7, 0, ALL_AWAITED), TakeReports(0, 1, 7, 64, (B,))
    assert [answers.confirmed(one, (6, 7, 8)) for one in (first, second, second)] == [2, 64, 0]
    assert [answers.unwanted(one, (A, B)) for one in (first, second)] == [[], [A]]
    page = tuple(reports[:ANSWER_REPORTS_MAX])
    assert answers.answer(first, (A,), reports) == LateReports(page, (A, B), A_RUNS.kept)
    assert answers.answer(second, (), reports[64:]) == LateReports(page[:1])


@pytest.mark.parametrize(
    ("events", "due_s"),
    [
        ([], 5),
        ([("asked", 3)], 8),
        ([("leader", 1, 6), ("leader", 2, 6)], 3),
        ([("leader", 4, 6)], 5),
        ([("leader", 1, 6), ("asked", 2), ("leader", 3, 6)], 7),
        ([("asked", 1), ("leader", 1, 6), ("leader", 2, 7)], 2),
        ([("candidate", 4, 6), ("candidate", 8, 6)], 13),
        ([("candidate", 4, 6), ("leader", 5, 6)], 7),
        ([("candidate", 1, 6), ("candidate", 2, 7)], 2),
        ([("asked", 1), ("candidate", 4, 6)], 6),
    ],
)
def test_when_the_former_leader_aborts(events, due_s):
    """Goal: no step runs for long beside its repeat. How: events with their times and epochs."""
    deadline, last_s = HandoverDeadline(0), 0
    for kind, last_s, *epoch in events:
        assert not deadline.has_passed(last_s)
        if kind == "asked":
            deadline.asked(last_s)
        elif kind == "candidate":
            deadline.saw_candidate(*epoch, last_s)
        else:
            deadline.saw_leader(*epoch, last_s)
    assert deadline.has_passed(due_s)
    assert due_s == last_s or not deadline.has_passed(due_s - 0.01)
