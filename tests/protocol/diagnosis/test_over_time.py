"""The parts of a diagnosis that remember: trends, open findings, failing invocations."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from restate_node.protocol.diagnosis.catalog import WAIT, FindingCode
from restate_node.protocol.diagnosis.changes import OpenFindings
from restate_node.protocol.diagnosis.trends import Trend, full_in_ms
from restate_node.protocol.invocation.failure_counter import GRACE_MS, FailureCounter
from restate_node.types.diagnosis.facts import FailureSource
from restate_node.types.diagnosis.findings import Remediation, Severity
from restate_node.types.execution.attempts import AttemptFailure, ErrorCode
from restate_node.types.execution.invocations import raw_id


@pytest.mark.parametrize(
    ("free", "seconds", "expected_s"),
    [
        (lambda _: 1000, 600, None),
        (lambda s: 1000 - 5 * s, 40, 160),
        (lambda s: 1000 - 5 * s, 20, None),
        (lambda s: 1000 if s < 35 else 100, 40, None),
        (lambda s: 10_000 - s, 60, None),
        (lambda s: 50_000 - s, 4000, 46_000),
        (lambda s: 500_000 - s, 4000, None),
    ],
    ids=["steady", "quick", "too early", "one file", "too far", "slow", "beyond a day"],
)
def test_a_forecast_needs_steady_growth(
    free: Callable[[int], int], seconds: int, expected_s: int | None
) -> None:
    """Goal: no alarm from one file or a short look. How: a sample every five seconds."""
    trend = Trend[int](3600)
    for second in range(0, seconds + 1, 5):
        trend.note(free(second), second)
    assert full_in_ms(trend, free(seconds), seconds) == (expected_s and expected_s * 1000)


def test_a_trend_keeps_one_span() -> None:
    """Goal: bounded memory, and the value of one span ago. How: many samples."""
    trend = Trend[int](10)
    assert trend.earlier(0) is None
    for tenth in range(1000):
        trend.note(tenth // 10, tenth / 10)
    assert trend.earlier(99.9) == 89 and trend.at(80) is None


def test_a_finding_is_logged_once() -> None:
    """Goal: two lines for a lasting finding, none for a passing one. How: a transcript."""
    down = FindingCode.NODE_DOWN.finding(Severity.WARNING, ["N3"], "", [], Remediation("", WAIT))
    findings = OpenFindings()
    rounds = [[down], [], [down], [down], [down], [], []]
    changes = [tuple(map(len, findings.update(found))) for found in rounds]
    assert changes == [(0, 0), (0, 0), (0, 0), (1, 0), (0, 0), (0, 1), (0, 0)]


def test_failing_invocations_are_counted_until_they_go_on() -> None:
    """Goal: count, beginning and blame follow the attempts. How: two calls of a dead service."""
    tally, called, (one, two) = FailureCounter(), ("dp_1", "Cart/add"), (raw_id(1, 1), raw_id(2, 2))
    refused = AttemptFailure(500, "refused\nagain", error_code=ErrorCode.UNREACHABLE)
    for invocation, now_ms in ((one, 1000), (two, 2000), (one, 3000)):
        tally.failed(invocation, called, refused, now_ms, 100)
    found = tally.examples(5000)[one]
    assert (found.blame, found.invocations, found.for_ms) == (FailureSource.DEPLOYMENT, 2, 4000)
    assert found.message == "refused again"
    tally.reached(called)
    tally.forget(one)
    assert tally.examples(5000)[two].blame is FailureSource.HANDLER, "the deployment works again"
    assert tally.examples(2100 + GRACE_MS) == {} and not tally.causes


def test_an_invocation_is_failing_while_its_retry_runs() -> None:
    """Goal: `doctor` counts what the filter `retrying` selects. How: an attempt of an hour."""
    counter, invocation = FailureCounter(), raw_id(1, 1)
    counter.failed(invocation, ("dp", "A/b"), AttemptFailure(ErrorCode.ABORTED, "late"), 0, 100)
    counter.attempt_began(invocation)
    assert list(counter.examples(3_600_000)) == [invocation]
    counter.forget(invocation)
    counter.attempt_began(invocation)
    assert not counter.examples(3_600_000)


def test_a_long_retry_does_not_blame_its_deployment() -> None:
    """Goal: no error for a service that runs again. How: it restarts during a long step."""
    counter, invocation = FailureCounter(), raw_id(1, 1)
    closed = AttemptFailure(500, "closed", error_code=ErrorCode.UNREACHABLE)
    counter.failed(invocation, ("dp", "A/b"), closed, 0, 100)
    counter.attempt_began(invocation)
    assert counter.examples(5000)[invocation].blame is FailureSource.DEPLOYMENT
    assert counter.examples(100 + GRACE_MS)[invocation].blame is FailureSource.HANDLER
    counter.failed(invocation, ("dp", "A/b"), closed, 600_000, 100)
    assert counter.examples(600_000)[invocation].blame is FailureSource.DEPLOYMENT
