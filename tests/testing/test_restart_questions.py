"""What a restart asks about the key, the calls and the promises of a former run."""

from __future__ import annotations

import pytest

from restate_node.protocol.invocation import retry_questions as questions
from restate_node.protocol.invocation.call_chains import ChainRow
from restate_node.testing import Cluster
from restate_node.types.execution.batches import BatchRequest, Question
from restate_node.types.execution.invocation_filters import Selection
from tests.testing.careful_operator import RESTART, RETRY, answer, run_batch
from tests.testing.test_runs_of_one_key import (
    APP,
    DAY,
    HOUR,
    OVER,
    approved_child,
    calls_send_refund,
    calls_watched,
    done,
    failed,
    keyed_charge,
    leaves_a_call,
    promise,
    saga_above,
    saga_above_a_send,
    sends_its_refund,
)
from tests.testing.test_runs_of_one_key import nothing_done as nothing_done

pytestmark = [pytest.mark.medium, pytest.mark.restate(app=APP, partitions=2)]


@pytest.mark.parametrize("shape", [keyed_charge, "Bank/buy"])
async def test_a_restart_first_purges_calls_with_keys(restate: Cluster, shape) -> None:
    """Goal: also if the operator has not tried a retry."""
    sent = await failed(restate, shape)
    await answer(restate, RESTART, sent.id, "Yes, purge them first")
    await restate.time.advance(HOUR)
    assert done == {"charge": 2, "refund": 1, "ship": 1}


async def test_a_restart_keeps_the_results_of_calls_with_keys(restate: Cluster) -> None:
    """Goal: a charge that was not undone is not paid again, and the failed call runs again."""
    sent = await failed(restate, "Bank/buy_and_ship")
    await answer(restate, RESTART, sent.id, "No, keep the results of 'Bank/do'")
    await restate.time.advance(HOUR)
    assert done == {"charge": 1, "ship": 1}


async def test_a_printed_purge_spares_the_next_run(restate: Cluster) -> None:
    """Goal: the commands of an answer may run twice, although the new callee has the same id."""
    sent = await failed(restate, keyed_charge)
    await restate.time.advance(HOUR)
    [question] = (await run_batch(restate, BatchRequest(RETRY, Selection((sent.id,))))).questions
    purge, restart = question.choices[0].requests
    for request in (purge, restart):
        assert (await run_batch(restate, request)).subjects
    await sent.attach()
    assert not (await run_batch(restate, purge)).subjects


@pytest.mark.parametrize(("given", "expected"), [("No", "no answer"), ("Yes", "receipt")])
@pytest.mark.parametrize("when", ["before the run", "after the failure", "after its timeout"])
async def test_a_restart_asks_about_an_unread_promise(restate, when, given, expected) -> None:
    """Goal: it may be an approval that still holds, or the receipt of a refunded charge."""
    if when == "before the run":
        await restate.call("Order/a/paid", "receipt")
    sent = await failed(restate, promise, "book" if when == "after its timeout" else "check")
    if when != "before the run":
        await restate.call("Order/a/paid", "receipt")
    [question] = await answer(restate, RESTART, sent.id, given)
    assert "'paid'" in question and await sent.attach() == expected


async def test_a_restart_waits_for_the_calls_of_its_run(restate: Cluster) -> None:
    """Goal: no call runs beside its repetition."""
    sent = await failed(restate, leaves_a_call)
    [refusal] = (await run_batch(restate, BatchRequest(RESTART, Selection((sent.id,))))).refusals
    assert "wait for its call" in refusal.error


async def test_a_succeeded_workflow_keeps_its_key(restate: Cluster) -> None:
    """Goal: its result stays, and the answer gives the new run another key."""
    await (sent := await restate.send("Order/a/run", "calls")).attach()
    await answer(restate, RESTART, sent.id, "Yes, append -2")
    await restate.time.advance(HOUR)
    assert {"Order/a/run", "Order/a-2/run"} < {one.target for one in await restate.invocations()}


@pytest.mark.parametrize("shape", [sends_its_refund, "Bank/send_refund", calls_send_refund])
async def test_a_new_run_waits_for_the_sends_of_the_former(restate: Cluster, shape) -> None:
    """Goal: a late compensation undoes no new work, of a workflow, a service or a callee."""
    action, *answers = (RETRY, OVER) if shape is calls_send_refund else (RESTART,)
    sent = await failed(restate, shape)
    await restate.time.advance(HOUR / 2)
    [refusal] = (await run_batch(restate, BatchRequest(action, Selection((sent.id,))))).refusals
    assert "wait for its call" in refusal.error
    await restate.time.advance(HOUR)
    await answer(restate, action, sent.id, *answers)
    await restate.time.advance(HOUR)
    assert done == {"charge": 2, "refund": 1, "ship": 1}


@pytest.mark.parametrize("shape", [sends_its_refund, "Bank/send_refund", calls_send_refund])
async def test_a_new_run_may_begin_beside_a_harmless_send(restate: Cluster, shape) -> None:
    """Goal: a reminder for next month does not block the operator."""
    action, *answers = (RETRY, OVER) if shape is calls_send_refund else (RESTART,)
    sent = await failed(restate, shape)
    await answer(restate, action, sent.id, "Yes, go on beside it", *answers)
    await restate.time.advance(HOUR / 2)
    assert done == {"charge": 2, "ship": 1}


async def test_a_new_run_waits_for_the_sends_of_callees(restate: Cluster) -> None:
    """Goal: the late compensation of a callee undoes no new work."""
    sent = await failed(restate, calls_send_refund)
    await restate.time.advance(HOUR / 2)
    [refusal] = (await run_batch(restate, BatchRequest(RESTART, Selection((sent.id,))))).refusals
    assert "wait for its call" in refusal.error


async def test_no_purge_hides_an_open_call(restate: Cluster) -> None:
    """Goal: the restart still finds the send of a child workflow, and then purges that child."""
    sent = await failed(restate, saga_above_a_send)
    await restate.time.advance(HOUR / 2)
    [child] = (one.id for one in await restate.invocations() if one.target == "Order/child/run")
    await answer(restate, RETRY, child, OVER, "Yes, go on beside it", "Yes, purge them first")
    await sent.attach()
    assert done == {"charge": 2, "release": 1, "ship": 1}


async def test_a_restart_asks_about_the_call_of_a_former_run(restate: Cluster) -> None:
    """Goal: an order pays again if its second run has refunded the keyed charge of its first."""
    await failed(restate, "Bank/pack_and_buy", "pack")
    sent = await failed(restate, "Bank/pack_and_buy", key="b")
    await answer(restate, RETRY, sent.id, OVER, "Yes, purge them first")
    await restate.time.advance(HOUR)
    assert done == {"charge": 2, "pack": 2, "refund": 1, "ship": 1}


async def test_a_filter_restarts_no_awaited_callee(restate: Cluster) -> None:
    """Goal: a refunded order does not ship."""
    await failed(restate, saga_above)
    plan = await run_batch(restate, BatchRequest(RESTART, Selection(service="Bank")))
    await restate.time.advance(HOUR)
    assert plan.left_alone == 1 and done == {"charge": 1, "release": 1, "refund": 1}


@pytest.mark.parametrize(("given", "expected"), [("wait", "no answer"), ("keep", "receipt")])
@pytest.mark.parametrize(("action", "yes"), [(RETRY, OVER), (RESTART, "Yes, purge them first")])
async def test_a_purged_child_may_keep_its_promise(restate, action, yes, given, expected) -> None:
    """Goal: an approval for a child workflow is not lost when that starts over."""
    sent = await failed(restate, approved_child)
    await restate.call("Order/child/paid", "receipt")
    await answer(restate, action, sent.id, f"{yes}, and {given}")
    assert await sent.attach() == expected and done["charge"] == 2


@pytest.mark.parametrize(("action", "yes"), [(RETRY, OVER), (RESTART, "Yes, purge them first")])
async def test_a_purged_child_may_keep_an_early_promise(restate, action, yes) -> None:
    """Goal: nor is an approval lost that came after the child had lost its key."""
    sent = await failed(restate, approved_child)
    await restate.time.advance(2 * DAY)
    await restate.call("Order/child/paid", "receipt")
    await answer(restate, action, sent.id, f"{yes}, and keep")
    assert await sent.attach() == "receipt"


def test_a_merged_purge_keeps_the_promises_of_all() -> None:
    """Goal: also those that the answer does not show."""

    def asked(id: str) -> Question:
        child, restart = ChainRow(f"{id}-child", "completed"), questions.restart_of([id])
        return Question(
            (id,), "", (*questions.after_purge("Yes", [child], [*"abcde", id], restart),)
        )

    [question] = questions.merged([asked("x"), asked("y")])
    deleting, keeping = (choice.requests[0].retry.keep for choice in question.choices)
    assert (deleting, keeping) == ((), (*"abcdexy",))


@pytest.mark.parametrize("shape", ["Watched/plain", calls_watched])
async def test_a_restart_waits_for_the_hook(restate: Cluster, shape) -> None:
    """Goal: a refund by a hook, also by that of a callee, does not land after the new run."""
    sent = await failed(restate, shape)
    await restate.time.advance(1)
    [refusal] = (await run_batch(restate, BatchRequest(RESTART, Selection((sent.id,))))).refusals
    assert "wait for its call" in refusal.error and "'Bank/page'" in refusal.error
    await restate.time.advance(HOUR)
    await answer(restate, RESTART, sent.id)
