"""How long a test waits for a handler that raises, and what the SDK logs meanwhile."""

from __future__ import annotations

from datetime import timedelta
from typing import Any

import pytest
import restate as sdk
from restate.exceptions import RetryableError

from restate_node import testing
from restate_node.testing import Cluster, NotPossible, StuckError, cluster_handle, timer_tracker

PAUSE = timedelta(milliseconds=200)
FAILURES = 8


def polling(attempts: int, step_attempts: int | None = None) -> Any:
    """An application whose step succeeds after `FAILURES` attempts."""
    policy = sdk.InvocationRetryPolicy(
        initial_interval=PAUSE, max_interval=PAUSE, max_attempts=attempts
    )
    jobs, polls = sdk.Service("Jobs", invocation_retry_policy=policy), []

    async def poll() -> str:
        polls.append(None)
        if len(polls) <= FAILURES:
            raise RuntimeError("not ready")
        return "ready"

    @jobs.handler()
    async def wait(ctx: sdk.Context) -> str:
        return await ctx.run_typed("poll", poll, sdk.RunOptions(max_attempts=step_attempts))

    return sdk.app([jobs])


async def outcome(app: Any, **options: Any) -> str:
    async with testing.cluster(app, **options) as restate:
        try:
            return await restate.call("Jobs/wait")
        except StuckError as stuck:
            return str(stuck)


@pytest.mark.parametrize(
    ("attempts", "step_attempts", "failures_max", "expected"),
    [
        (200, None, None, "ready"),
        (100_000, 200, None, "ready"),
        (100_000, None, None, "failed 5 times in a row (failures_max="),
        (100_000, None, 20, "ready"),
        (200, None, 3, "failed 3 times"),
    ],
)
def test_a_modest_policy_runs_to_its_end(
    monkeypatch: pytest.MonkeyPatch,
    attempts: int,
    step_attempts: int | None,
    failures_max: int | None,
    expected: str,
) -> None:
    """Goal: only an endless policy, or the test's limit, ends it. How: a lower usual limit."""
    monkeypatch.setattr(timer_tracker, "FAILURES_MAX", 5)
    app = polling(attempts, step_attempts)
    assert expected in testing.run(lambda: outcome(app, failures_max=failures_max))


@pytest.mark.slow
async def test_so_it_does_in_real_time(monkeypatch: pytest.MonkeyPatch) -> None:
    """Goal: the same without virtual time. How: a lower limit of time."""
    monkeypatch.setattr(cluster_handle, "FAILING_S_MAX", 1)
    assert await outcome(polling(200)) == "ready"
    assert "kept failing" in await outcome(polling(100_000))
    assert "times in a row" in await outcome(polling(200), failures_max=1)


async def test_a_traceback_is_logged_once(
    restate: Cluster, caplog: pytest.LogCaptureFixture
) -> None:
    """Goal: a test finds the traceback in the log when its call returns. How: retries."""
    await restate.register(polling(200))
    await restate.call("Jobs/wait")
    assert caplog.text.count("RuntimeError: not ready") == 1


def test_all_tracebacks(caplog: pytest.LogCaptureFixture) -> None:
    """Goal: the option keeps the SDK's log as it is. How: count the tracebacks."""
    testing.run(lambda: outcome(polling(200), all_tracebacks=True))
    assert caplog.text.count("RuntimeError: not ready") == FAILURES


@pytest.mark.parametrize("options", [{"failures_max": 0}, {"payloads": "yaml"}], ids=str)
def test_a_wrong_option_is_refused(options: dict[str, Any]) -> None:
    """Goal: one line with the remedy. How: a value out of range for each."""
    with pytest.raises(NotPossible, match=": use "):
        testing.run(lambda: outcome(polling(200), **options))


async def test_an_expected_retry_logs_one_line(restate: Cluster, caplog) -> None:
    """Goal: a provider's 429 fills no log. How: a step asks for three retries."""
    model, answers = sdk.Service("Model"), [429, 429, 429, 200]

    async def request() -> None:
        if answers.pop(0) != 200:
            raise RetryableError("busy\nsays the provider", retry_after=PAUSE)

    @model.handler()
    async def ask(ctx: sdk.Context) -> None:
        await ctx.run_typed("request", request)

    await restate.register(sdk.app([model]))
    await restate.call("Model/ask")
    assert [message.partition(" asks")[2] for message in caplog.messages] == [
        " to run again: busy"
    ] * 3
    assert "Traceback" not in caplog.text
