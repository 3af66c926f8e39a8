"""What is shown of a step that has failed for good. In virtual time."""

import asyncio
import time
from unittest.mock import patch

import pytest
import restate
from restate.exceptions import RetryableError

from restate_node.client.host.witness_client import WITNESS
from restate_node.protocol.partition.invocations import incidents
from tests.workers.step_lab import ONCE, in_lab


@pytest.mark.parametrize(
    ("attempts", "texts", "options", "error"),
    [
        (1, ["declined"], {}, ConnectionError),
        (1, ["x" * 100_000], {}, ConnectionError),
        (3, ["declined"] * 3, {}, ConnectionError),
        (3, ["first", "second", "third"], {}, ConnectionError),
        (None, ["declined"], {"invocation_retry_policy": ONCE}, ConnectionError),
        (3, ["busy"] * 3, {}, RetryableError),
    ],
    ids=["once", "long", "alike", "different", "killed", "retryable"],
)
@in_lab
async def test_the_last_attempt_has_a_traceback(lab, attempts, texts, options, error):
    """Goal: the list shows it, and the caller does not. How: a step uses up its attempts."""
    left = list(texts)

    async def charge_card() -> None:
        raise error(left.pop(0))

    async def handler(ctx):
        await lab.step(ctx, "before", 0, failures=0 if options else 2)
        await ctx.run_typed("charge", charge_card, restate.RunOptions(max_attempts=attempts))

    await lab.open(handler, (), **options)
    with (
        patch.object(incidents, "_incident", wraps=incidents._incident) as announced,
        pytest.raises(restate.HttpError) as caught,
    ):
        await lab.call()
    assert "charge_card" not in caught.value.body
    (listed,) = await lab.caller.run(lab.caller.node.invocations(status="failed"))
    assert "in charge_card" in listed.failure
    assert listed.failure.rstrip().endswith(texts[-1][:100])
    assert announced.call_args.args[-1].attempts == len(texts)


@in_lab
async def test_a_handled_error_is_no_failure(lab):
    """Goal: it uses no retry, and explains no other failure. How: catch it; drop the link."""

    async def charge_card() -> None:
        raise ConnectionError("declined")

    async def handler(ctx):
        with pytest.raises(restate.TerminalError):
            await ctx.run_typed("charge", charge_card, restate.RunOptions(max_attempts=1))
        await lab.step(ctx, "refund", 2)
        raise restate.TerminalError("sold out")

    await lab.open(handler, (), invocation_retry_policy=ONCE)
    call = lab.call()
    await lab.begun()
    lab.world.network.reset(lab.worker_of["refund"].host, "node-1")
    with pytest.raises(restate.HttpError):
        await call
    (listed,) = await lab.caller.run(lab.caller.node.invocations())
    assert listed.failure == "[500] sold out"


@pytest.mark.parametrize(("is_signalled", "runs"), [(True, 2), (False, 1)])
@in_lab
async def test_a_failure_during_a_stop(lab, monkeypatch, is_signalled, runs):
    """Goal: it uses the step's attempt, unless the signal may have caused it. How: a charge with
    one attempt fails during its worker's stop, with or without a signal to all processes.
    """

    async def charge():
        lab.starts["charge"] += 1
        await asyncio.sleep(0.5)
        raise TimeoutError("the bank has not answered")

    async def handler(ctx):
        await ctx.run_typed("charge", charge, restate.RunOptions(max_attempts=1))

    await lab.open(handler, ("node-1",))
    call = lab.call()
    await lab.begun()
    signal_s = time.monotonic() if is_signalled else 0
    monkeypatch.setattr(WITNESS, "last_signal_s", lambda: signal_s)
    await lab.workers.popitem()[1].stop()
    await lab.add_worker()
    with pytest.raises(restate.HttpError, match="the bank"):
        await call
    assert lab.starts["charge"] == runs
