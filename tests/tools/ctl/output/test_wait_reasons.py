"""What `why invocation` advises."""

from __future__ import annotations

import pytest

from restate_node.tools.ctl.output.times import TimeFormat, TimeStyle
from restate_node.tools.ctl.output.wait_reasons import explanation
from restate_node.types.execution.attempts import POSTPONEMENT
from restate_node.types.execution.incidents import CHECK, CHECK_OF_WAIT, RECONCILER
from restate_node.wire.pb.operator_pb2 import ExplainInvocationResponse, Standing


@pytest.mark.parametrize(
    ("fields", "advice"),
    [
        ({"operator": "ops"}, "`restatectl invocations resume inv_1` lets it continue."),
        ({"failure": "boom"}, "Fix the cause"),
        ({"operator": RECONCILER}, "It continues by itself"),
        ({"operator": CHECK}, "The changed code does not fit"),
        ({"operator": CHECK_OF_WAIT}, "The changed code does not fit"),
        ({"operator": CHECK, "newer_deployment": "dp_2"}, "It does not use the newer deployment"),
    ],
)
def test_the_advice_follows_the_cause_of_a_pause(fields: dict[str, str], advice: str) -> None:
    """Goal: no advice to resume what would only fail. How: each cause, and the last line."""
    paused = Standing(id="inv_1", status="paused", operation="pause", **fields)
    lines = explanation(ExplainInvocationResponse(chain=[paused]), TimeStyle(TimeFormat.HUMAN, 0))
    assert lines[-1].startswith(advice)


@pytest.mark.parametrize("status", ["backing-off", "ready"])
def test_the_advice_for_a_retry_names_resume(status: str) -> None:
    """Goal: a fix need not wait for a late retry. How: a call without a scope, and one with."""
    waiting = Standing(id="inv_1", status=status, failure="boom", next_attempt_at_ms=1)
    lines = explanation(ExplainInvocationResponse(chain=[waiting]), TimeStyle(TimeFormat.HUMAN, 0))
    assert "`restatectl invocations resume inv_1` starts that attempt now" in lines[-1]


@pytest.mark.parametrize("status", ["scheduled", "ready"])
def test_a_postponed_call_is_neither_running_nor_delayed(status: str) -> None:
    """Goal: the answer names the cause, wherever the call waits."""
    waiting = Standing(id="inv_1", status=status, waits_for=POSTPONEMENT, starts_at_ms=1)
    lines = explanation(ExplainInvocationResponse(chain=[waiting]), TimeStyle(TimeFormat.HUMAN, 0))
    assert lines[0].startswith(f"inv_1 waits for {POSTPONEMENT}")
