"""Tables for the states of attempts and runs."""

from __future__ import annotations

import pytest

from restate_node.protocol.invocation.attempt_state import AttemptMachine, AttemptState
from restate_node.protocol.invocation.interruptions import UNSHOWN_MAX, Interrupted
from restate_node.protocol.invocation.run_state import (
    RecordFailure,
    Restart,
    RunMachine,
    RunState,
    failure_for_callers,
    frees_slots,
)
from restate_node.protocol.invocation.session import (
    AttemptEnded,
    AttemptFailed,
    AttemptSuspended,
    AwaitHint,
)
from restate_node.protocol.partition.effects import EntriesStored
from restate_node.types.execution.attempts import AttemptFailure, ErrorCode
from restate_node.types.execution.journal import AwaitPoint, MessageType
from restate_node.types.execution.progress import Completed, Suspended
from tests.protocol.invocation.test_session import RESULT, STORED_RESULT, frame, session

OBEYS = AttemptFailure(500, "asked to stop", next_retry_delay_ms=0)
POINT = object()


class QuietSession:
    may_send = True
    notify = bytes

    def finish(self) -> None:
        self.may_send = False


def running(*, is_bidirectional: bool = True) -> AttemptMachine:
    """It has replayed one entry, and got two more."""
    machine = AttemptMachine()
    machine.connected(has_runner=False, is_bidirectional=is_bidirectional)
    machine.began(QuietSession(), 1)
    machine.stored(EntriesStored(b"id", 1, 3, 1, ()))
    return machine


@pytest.mark.parametrize(
    ("is_asked", "is_bidirectional", "event", "expected"),
    [
        (False, True, AttemptEnded(), Completed()),
        (True, True, AttemptEnded(), Completed()),
        (False, True, AttemptSuspended(POINT), Suspended(POINT, 1)),
        (True, True, AttemptSuspended(POINT), Suspended(POINT, 3)),
        (False, False, AttemptSuspended(POINT), Suspended(POINT, 3)),
        (False, True, AttemptFailed(OBEYS), OBEYS),
        (True, True, AttemptFailed(OBEYS), Interrupted(OBEYS)),
    ],
)
def test_how_an_attempt_ends(is_asked, is_bidirectional, event, expected):
    """Goal: that depends on whether it was asked to suspend. How: a table."""
    machine = running(is_bidirectional=is_bidirectional)
    if is_asked:
        assert machine.ask_to_suspend() and not machine.ask_to_suspend()
    assert machine.heard(event, False) == expected


@pytest.mark.parametrize(("awaited", "may_have_woken"), [(1, True), (2, False)])
def test_a_hint_that_crosses_the_result_of_its_step(awaited, may_have_woken):
    """Goal: it does not prove that the handler waits. How: it arrives after step 1 is stored."""
    machine = AttemptMachine()
    machine.connected(has_runner=True, is_bidirectional=True)
    machine.began(session(), 1)
    machine.proposed(*machine.session.receive(frame(MessageType.PROPOSE_RUN_COMPLETION, RESULT)))
    machine.stored(EntriesStored(b"id", 1, 3, 2, (STORED_RESULT,)))
    machine.heard(AwaitHint(AwaitPoint((awaited,))), False)
    assert (machine.only_waits, machine.may_have_woken) == (True, may_have_woken)


def test_an_attempt_without_a_release_is_aborted():
    """Goal: and no state follows an end. How: close two attempts."""
    released, other = running(), AttemptMachine()
    released.release()
    for machine in (released, other):
        machine.close()
        assert not machine.ask_to_suspend()
    assert (released.state, other.state) == (AttemptState.RELEASED, AttemptState.ABORTED)
    with pytest.raises(AssertionError, match="cannot follow"):
        other.release()


def test_a_run_backs_off_until_its_next_attempt():
    """Goal: the time of the retry exists only in that state. How: a failure and its retry."""
    run, timeout = RunMachine(), AttemptFailure(500, "silent", error_code=ErrorCode.ABORTED)
    run.attempt_began(10)
    run.attempt_ended(None, has_advanced=False)
    run.failed(timeout)
    run.backs_off(20)
    assert (run.state, run.next_retry_ms, run.timeout) == (RunState.BACKING_OFF, 20, timeout)
    run.attempt_began(20)
    assert (run.state, run.next_retry_ms, run.last_start_ms) == (RunState.ATTEMPTING, None, 20)
    assert run.announce_timeout() and not run.announce_timeout()


def test_interruptions_are_shown_until_the_handler_advances():
    """Goal: and they stay free. How: one more than may pass unseen."""
    run, interrupted = RunMachine(), Interrupted(OBEYS)
    *first, last = (run.interrupted(interrupted, 10.0 * at) for at in range(UNSHOWN_MAX + 1))
    assert set(first) == {Restart(0)} and isinstance(last, RecordFailure) and last.is_free
    run.attempt_began(0)
    run.attempt_ended(None, has_advanced=True)
    assert run.interrupted(interrupted, 100) == Restart(0)


def test_the_ends_of_a_failing_run():
    """Goal: only a long pause in a scope frees slots, and callers get HTTP's codes. How: cases."""
    cases = (None, 9000), ("tenant", 1500), ("tenant", 1501)
    assert [frees_slots(*case) for case in cases] == [False, False, True]
    assert [failure_for_callers(AttemptFailure(one, "")).code for one in (409, 570)] == [409, 500]
