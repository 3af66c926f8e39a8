"""Attempts that the server or an orderly stop has ended. Each handler is allowed one attempt."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from itertools import pairwise

import pytest

from restate_node.protocol.invocation.interruptions import (
    FREE_TIMEOUTS_MAX,
    UNSHOWN_MAX,
    obeys_request_to_suspend,
)
from restate_node.protocol.invocation.run_steps import suspended_too_soon
from restate_node.runtime.services import FailureCause
from restate_node.sim.workloads.attempt_errors import HungStepError, SuspendedError
from restate_node.sim.workloads.fake_sdk import SdkContext
from restate_node.types.execution.attempts import AttemptFailure, FailureBehavior
from restate_node.types.execution.invocations import Failure, Success
from restate_node.types.execution.journal import MessageType, Step
from restate_node.types.options.choices import OnAttemptsExhausted
from restate_node.types.options.retry import InvocationRetryOptions
from tests.roles.worker.invocation_playground import URI, Playground, column, ended, submit
from tests.roles.worker.worker_world import World, run
from tests.waiting import until

ONCE = InvocationRetryOptions(attempts_max=1, on_attempts_max=OnAttemptsExhausted.KILL)


@pytest.mark.parametrize(
    ("failure", "obeys"),
    [
        (AttemptFailure(500, "a session stops", next_retry_delay_ms=0), True),
        (suspended_too_soon(Step(1, "render")), True),
        (AttemptFailure(500, "an exception"), False),
        (AttemptFailure(500, "later", next_retry_delay_ms=1), False),
        (AttemptFailure(500, "", next_retry_delay_ms=0, behavior=FailureBehavior.PAUSE), False),
        (
            AttemptFailure(
                500, "a step", related_command_type=MessageType.RUN_COMMAND, next_retry_delay_ms=0
            ),
            False,
        ),
    ],
)
def test_answers_to_the_request_to_suspend(failure: AttemptFailure, obeys: bool) -> None:
    """Goal: a real error stays a failure after the inactivity timeout. How: a table."""
    assert obeys_request_to_suspend(failure) is obeys


@pytest.mark.parametrize("stop", ["service leaves", "service crashes", "leader changes"])
def test_only_a_crash_uses_up_an_attempt(stop: str) -> None:
    """Goal: an orderly stop is no failure. How: stop the first attempt in each way."""
    attempts: list[float] = []
    go_on = asyncio.Event()

    async def work(ctx: SdkContext) -> bytes:
        attempts.append(asyncio.get_running_loop().time())
        await go_on.wait()
        return b"done"

    async def main(world: World) -> None:
        play = Playground(world, {"Greeter/work": work}, ONCE)
        worker, other = await world.add_workers(2)
        await world.elect(worker)
        call = play.call("Greeter", "work")
        await submit(worker, call, wait=False)
        await until(lambda: attempts)
        if stop == "leader changes":
            await world.elect(worker := other)
        else:
            world.services.stop(URI, FailureCause.LEFT if "leaves" in stop else FailureCause.CLOSED)
            world.services.serve(URI, play.service)
        if stop != "service crashes":
            await until(lambda: len(attempts) == 2)
            assert await column(worker, call.id, "last_failure") is None
        if stop == "service leaves":
            assert attempts[1] - attempts[0] < 0.2
        go_on.set()
        is_done = (await ended(worker, call.id)).outcome == Success(b"done")
        assert is_done is (stop != "service crashes")

    run(main, 1)


def test_endless_timeouts_are_paced_and_bounded() -> None:
    """Goal: no hot loop, and the retry policy ends it. How: a step that always hangs until the
    inactivity timeout.
    """
    attempts: list[float] = []

    def step() -> bytes:
        attempts.append(asyncio.get_running_loop().time())
        raise HungStepError

    async def work(ctx: SdkContext) -> bytes:
        with suppress(SuspendedError):
            await ctx.signal("never")  # Ends when the server asks to suspend.
        return await ctx.run(step)

    async def main(world: World) -> None:
        play = Playground(world, {"Greeter/work": work}, ONCE)
        [worker] = await world.add_workers(1)
        await world.elect(worker)
        call = play.call("Greeter", "work")
        await submit(worker, call, wait=False)
        await until(lambda: len(attempts) == FREE_TIMEOUTS_MAX, within_s=60)
        assert await column(worker, call.id, "last_failure") is None
        outcome = (await ended(worker, call.id)).outcome
        assert isinstance(outcome, Failure) and "inactivity timeout" in outcome.message
        assert len(attempts) == FREE_TIMEOUTS_MAX + 1
        assert min(later - earlier for earlier, later in pairwise(attempts[1:])) > 0.9

    run(main, 1)


def test_endless_orderly_stops_are_shown_and_use_no_retry() -> None:
    """Goal: deploys never end a call. How: the service leaves during each of many attempts."""
    attempts: list[None] = []

    async def work(ctx: SdkContext) -> bytes:
        attempts.append(None)
        if len(attempts) <= 2 * UNSHOWN_MAX:
            await asyncio.Event().wait()
        return b"done"

    async def main(world: World) -> None:
        play = Playground(world, {"Greeter/work": work}, ONCE)
        [worker] = await world.add_workers(1)
        await world.elect(worker)
        call = play.call("Greeter", "work")
        await submit(worker, call, wait=False)
        for stops in range(2 * UNSHOWN_MAX):
            await until(lambda stops=stops: len(attempts) > stops)
            assert bool(await column(worker, call.id, "last_failure")) is (stops > UNSHOWN_MAX)
            world.services.stop(URI, FailureCause.LEFT)
            world.services.serve(URI, play.service)
        assert (await ended(worker, call.id)).outcome == Success(b"done")

    run(main, 1)
