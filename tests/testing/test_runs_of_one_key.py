"""Restarts under the same key, and what one run of a key may get of another, in virtual time."""

from __future__ import annotations

import asyncio
from collections import Counter
from datetime import timedelta

import pytest
import restate as sdk

from restate_node.protocol import cluster_format
from restate_node.roles.worker.leader.outbox import Outbox
from restate_node.testing import Cluster, HandlerFailed, Invocation, NotFound, NotPossible
from restate_node.types.execution.batches import BatchAction, BatchRequest
from restate_node.types.execution.invocation_filters import Selection
from restate_node.types.execution.retries import RetryTerms
from tests.testing.careful_operator import RESTART, RETRY, answer, run_batch

HOUR, DAY = timedelta(hours=1), timedelta(days=1)
OVER, GO_ON = "Yes, start over", "No, go on"
order, bank = sdk.Workflow("Order"), sdk.Service("Bank")
watched = sdk.Service("Watched", metadata={"on-failure": "Bank/page"})
long_keys = sdk.Service("LongKeys", idempotency_retention=30 * DAY)
long_journals = sdk.Service("LongJournals", journal_retention=30 * DAY)
short_keys = sdk.Service("ShortKeys", idempotency_retention=3 * HOUR)
done: Counter[str] = Counter()
refused: set[str] = set()
keys: set[str] = set()
asked: list[str] = []


@pytest.fixture(autouse=True)
def nothing_done() -> None:
    for one in (done, refused, keys, asked):
        one.clear()


async def pay(what: str, key: str) -> None:
    if what in refused:
        raise sdk.TerminalError(f"refused {what}", 400)
    if key not in keys:
        keys.add(key)
        done[what] += 1


def step(ctx, what: str):
    return ctx.run_typed(what, pay, what=what, key=f"{ctx.uuid()} {what}")


@bank.handler()
async def do(ctx: sdk.Context, what: str) -> None:
    await step(ctx, what)


@bank.handler()
async def page(ctx: sdk.Context, event: dict) -> None:
    """Undoes nothing, and takes a minute."""
    await ctx.sleep(HOUR / 60)


async def saga(ctx, charge=None) -> None:
    await (charge or step(ctx, "charge"))
    try:
        await step(ctx, "ship")
    except sdk.TerminalError:
        await step(ctx, "refund")
        raise


@bank.handler()
async def buy(ctx: sdk.Context) -> None:
    await saga(ctx, ctx.service_call(do, "charge", idempotency_key="cart"))


@bank.handler()
async def pack_and_buy(ctx: sdk.Context) -> None:
    await ctx.service_call(do, "charge", idempotency_key="cart")
    await saga(ctx, step(ctx, "pack"))


@bank.handler()
async def buy_and_ship(ctx: sdk.Context) -> None:
    for what in ("charge", "ship"):
        await ctx.service_call(do, what, idempotency_key=what)


async def plain(ctx: sdk.Context) -> None:
    await step(ctx, "charge")
    await step(ctx, "ship")


for service in (watched, long_keys, long_journals, short_keys):
    service.handler()(plain)


async def keyed_charge(ctx) -> None:
    await saga(ctx, ctx.service_call(do, "charge", idempotency_key=ctx.key()))


async def child_saga(ctx) -> None:
    await step(ctx, "prepare")
    await ctx.workflow_call(run, f"{ctx.key()}-child", "saga")


async def approved_child(ctx) -> str:
    return await ctx.workflow_call(run, "child", "approved_saga")


async def approved_saga(ctx) -> str:
    await saga(ctx)
    return await promise(ctx)


async def calls_watched(ctx) -> None:
    await ctx.generic_call("Watched", "plain", b"")


async def attaches(ctx) -> None:
    await step(ctx, "charge")
    try:
        await ctx.attach_invocation(await ctx.service_send(do, "ship").invocation_id())
    except sdk.TerminalError:
        await step(ctx, "refund")
        raise


async def saga_above(ctx) -> None:
    await step(ctx, "charge")
    try:
        await ctx.workflow_call(run, "child", "releases")
    except sdk.TerminalError:
        await step(ctx, "refund")
        raise


async def releases(ctx) -> None:
    try:
        await calls(ctx)
    except sdk.TerminalError:
        await step(ctx, "release")
        raise


async def calls(ctx) -> None:
    await ctx.service_call(do, "ship")


async def leaves_a_call(ctx) -> None:
    ctx.workflow_call(run, "waiting", "promise")
    await step(ctx, "ship")


async def notes(ctx) -> None:
    try:
        await step(ctx, "ship")
    except sdk.TerminalError:
        await step(ctx, "note")
        raise


async def callback(ctx) -> str:
    id, answered = ctx.awakeable()
    await ctx.run_typed("ask", lambda: asked.append(id))
    return await answered


async def pages_a_person(ctx) -> str:
    try:
        await step(ctx, "ship")
    except sdk.TerminalError:
        await callback(ctx)
        raise
    return await callback(ctx)


async def promise(ctx) -> str:
    await step(ctx, "check")
    found = await sdk.select(paid=ctx.promise("paid").value(), late=ctx.sleep(100 * DAY))
    await step(ctx, "book")
    return found[1] or "no answer"


async def tree(ctx) -> None:
    below = [f"{ctx.key()}{number}" for number in range(3)]
    if len(ctx.key()) < 3:
        futures = [ctx.workflow_call(run, key, "tree") for key in below]
    else:
        futures = [ctx.service_call(do, "ship") for _ in range(12)]
    try:
        for one in await sdk.gather(*futures):
            await one
    except sdk.TerminalError:
        if not refused:
            await step(ctx, "refund")
        raise


@bank.handler()
async def approve(ctx: sdk.Context) -> str:
    id, answered = ctx.awakeable()
    await ctx.run_typed("ask", lambda: asked.append(id))
    await saga(ctx)
    return await answered


async def calls_approve(ctx) -> str:
    return await ctx.service_call(approve, None)


@bank.handler()
async def ship_or_note(ctx: sdk.Context) -> None:
    await notes(ctx)


async def trial(ctx) -> None:
    charge = await ctx.service_send(do, "charge", send_delay=DAY).invocation_id()
    try:
        await step(ctx, "ship")
    except sdk.TerminalError:
        ctx.cancel_invocation(charge)
        raise


async def sends_its_refund(ctx) -> None:
    try:
        await plain(ctx)
    except sdk.TerminalError:
        ctx.service_send(do, "refund", send_delay=HOUR)
        raise


@bank.handler()
async def send_refund(ctx: sdk.Context) -> None:
    await sends_its_refund(ctx)


async def calls_send_refund(ctx) -> None:
    await ctx.service_call(send_refund, None)


async def saga_above_a_send(ctx) -> None:
    try:
        await ctx.workflow_call(run, "child", "sends_its_refund")
    except sdk.TerminalError:
        await step(ctx, "release")
        raise


async def wires(ctx) -> None:
    for who in ("ship", "b", "ship"):
        try:
            await ctx.run_typed("wire", pay, what=who, key=str(ctx.uuid()))
        except sdk.TerminalError:
            if await ctx.get("has_paid_by_cheque"):
                raise
            await step(ctx, "cheque")
            ctx.set("has_paid_by_cheque", True)


async def refunds_by_a_note(ctx) -> None:
    await step(ctx, "charge")
    try:
        await ctx.service_call(ship_or_note, None)
    except sdk.TerminalError:
        await step(ctx, "note")
        raise


async def collects(ctx) -> None:
    try:
        await calls(ctx)
    finally:
        await ctx.service_call(bonus, None)


@bank.handler()
async def bonus(ctx: sdk.Context) -> None:
    await step(ctx, "bonus")


@order.main()
async def run(ctx: sdk.WorkflowContext, shape: str):
    return await globals()[shape](ctx)


@order.handler()
async def paid(ctx: sdk.WorkflowSharedContext, receipt: str) -> None:
    await ctx.promise("paid").resolve(receipt)


APP = sdk.app([order, bank, watched, long_keys, long_journals, short_keys])
pytestmark = [pytest.mark.medium, pytest.mark.restate(app=APP, partitions=2)]


async def failed(restate: Cluster, shape, cause: str = "ship", key: str = "a") -> Invocation:
    refused.add(cause)
    if isinstance(shape, str):
        sent = await restate.send(shape, idempotency_key=key)
    else:
        sent = await restate.send(f"Order/{key}/run", shape.__name__)
    with pytest.raises(HandlerFailed):
        await sent.attach()
    refused.clear()
    return sent


@pytest.mark.parametrize("shape", [saga, keyed_charge, child_saga, attaches])
async def test_a_refunded_order_pays_again(restate: Cluster, shape) -> None:
    """Goal: neither a uuid, a key nor a child gives its former answer. A parent's work stays."""
    sent = await failed(restate, shape)
    await answer(restate, RETRY, sent.id, OVER)
    await sent.attach()
    assert (done["charge"], done["refund"], done["ship"]) == (2, 1, 1) and done["prepare"] <= 1


async def test_a_second_restart_repeats_nothing(restate: Cluster) -> None:
    """Goal: the failed callee of a replaced run is left alone, and its retry asks."""
    await failed(restate, calls)
    for _ in range(2):
        await answer(restate, RESTART, Selection(failure="refused"))
        await restate.time.advance(HOUR)
    assert done == {"ship": 1}
    [callee] = (one for one in await restate.invocations() if one.columns["completion_failure"])
    with pytest.raises(NotPossible, match="was restarted"):
        await restate.invocation(callee.id).retry()


async def test_an_attached_callee_does_not_ship_alone(restate: Cluster) -> None:
    """Goal: its sender has refunded, so the answer restarts the sender."""
    sent = await failed(restate, attaches)
    [question] = await answer(restate, RETRY, Selection(service="Bank"), OVER)
    await sent.attach()
    assert "its caller" in question and done == {"charge": 2, "refund": 1, "ship": 1}


async def test_the_outermost_caller_is_asked_about_first(restate: Cluster) -> None:
    """Goal: a caller in the middle does not start over below a refund."""
    sent = await failed(restate, saga_above)
    [leaf] = (one.id for one in await restate.invocations() if one.target == "Bank/do")
    [question] = await answer(restate, RETRY, leaf, OVER)
    await sent.attach()
    assert "'refund'" in question and done == {"charge": 2, "refund": 1, "release": 1, "ship": 1}


async def test_runs_with_the_same_choices_share_a_question(restate: Cluster) -> None:
    """Goal: one answer for each kind, although only some runs need a purge."""
    shapes = saga, keyed_charge, saga, notes, notes, calls
    runs = [await failed(restate, shape, key=str(at)) for at, shape in enumerate(shapes)]
    await answer(restate, RETRY, Selection(service="Order"), OVER, GO_ON)
    await asyncio.gather(*(one.attach() for one in runs))
    assert done == {"charge": 6, "refund": 3, "note": 2, "ship": 6}


async def test_a_hook_may_have_refunded(restate: Cluster) -> None:
    """Goal: the retry asks, since no journal shows what the hook has done."""
    sent = await failed(restate, "Watched/plain")
    [question] = await answer(restate, RETRY, sent.id, GO_ON)
    await sent.attach()
    assert "the hook 'Bank/page'" in question and done == {"charge": 1, "ship": 1}


async def test_an_answer_of_the_failures_path_approves_nothing(restate: Cluster) -> None:
    """Goal: the success would get the same awakeable, so the retry asks a second question."""
    refused.add("ship")
    sent = await restate.send("Order/a/run", "pages_a_person")
    await restate.time.advance(HOUR)
    await restate.resolve_awakeable(asked[0], "seen")
    await restate.time.advance(HOUR)
    refused.clear()
    await answer(restate, RETRY, sent.id, GO_ON, OVER)
    await restate.time.advance(HOUR)
    await restate.resolve_awakeable(asked[1], "approved")
    assert await sent.attach() == "approved"


@pytest.mark.parametrize("way", ["restart", "purge", "expiry"])
async def test_an_old_callback_answers_no_later_run(restate: Cluster, way: str) -> None:
    """Goal: however the key gets its next run."""
    sent = await restate.send("Order/a/run", "callback")
    await restate.time.advance(HOUR)
    await restate.reject_awakeable(asked[0], "no")
    await restate.time.advance(2 * DAY if way == "expiry" else HOUR)
    if way == "restart":
        await answer(restate, RESTART, sent.id)
    else:
        await (sent.purge() if way == "purge" else asyncio.sleep(0))
        await restate.send("Order/a/run", "callback")
    await restate.time.advance(HOUR)
    for id, value in zip(asked, ("old", "new"), strict=True):
        await restate.resolve_awakeable(id, value)
    assert await sent.attach() == "new"


@pytest.mark.parametrize(
    ("before", "between", "expected"),
    [
        (HOUR, DAY, "no answer"),  # It was for the failed run, which still had its key.
        (2 * DAY, HOUR, "early"),
        (2 * DAY, 2 * DAY, "no answer"),  # It has waited for more than a retention.
        (14 * DAY - HOUR, 2 * HOUR, "early"),  # The failed run expires in between.
    ],
)
async def test_an_early_promise_reaches_the_next_run(restate, before, between, expected) -> None:
    """Goal: as if the failed run had ended with its key."""
    await failed(restate, promise, "check")
    await restate.time.advance(before)
    await restate.call("Order/a/paid", "early")
    await restate.time.advance(between)
    assert await restate.call("Order/a/run", "promise") == expected


async def test_an_early_promise_replaces_that_of_the_failed_run(restate: Cluster) -> None:
    """Goal: it gets no 409, but a second early one does."""
    await restate.call("Order/a/paid", "former")
    await failed(restate, promise, "book")
    await restate.time.advance(2 * DAY)
    await restate.call("Order/a/paid", "early")
    with pytest.raises(HandlerFailed, match="already completed"):
        await restate.call("Order/a/paid", "second")
    assert await restate.call("Order/a/run", "promise") == "early"


async def test_a_retry_uses_an_early_promise_up(restate: Cluster) -> None:
    """Goal: one answer counts for one run. How: the retry gets it, fails, and is restarted."""
    sent = await failed(restate, promise, "check")
    await restate.time.advance(2 * DAY)
    await restate.call("Order/a/paid", "early")
    refused.add("book")
    await sent.retry()
    with pytest.raises(HandlerFailed):
        await sent.attach()
    refused.clear()
    await answer(restate, RESTART, sent.id)
    assert await sent.attach() == "no answer"


async def test_a_parent_that_is_submitted_again_gets_new_children(restate: Cluster) -> None:
    """Goal: it does not hang on the failed child, and that does not repeat its uuids."""
    await failed(restate, child_saga)
    await restate.time.advance(3 * DAY)
    await restate.call("Order/a/run", "child_saga")
    assert (done["charge"], done["refund"], done["ship"]) == (2, 1, 1)


@pytest.mark.parametrize(
    ("service", "kept"),
    [("LongKeys", 30 * DAY), ("LongJournals", 30 * DAY), ("ShortKeys", 3 * HOUR)],
)
async def test_a_failure_stays_as_long_as_its_retention_says(restate, service, kept) -> None:
    """Goal: with its journal, and no longer."""
    first, second = [await failed(restate, f"{service}/plain", key=key) for key in "ab"]
    await restate.time.advance(kept - HOUR)
    await first.retry()
    await first.attach()
    assert done == {"charge": 2, "ship": 1}
    await restate.time.advance(2 * HOUR)
    with pytest.raises(NotFound):
        await second.status()


@pytest.mark.restate(app=APP, partitions=3)
async def test_a_kill_stops_a_retry_at_any_depth(restate: Cluster, monkeypatch) -> None:
    """Goal: of 108 calls below two levels of children on all partitions, only those begin that were
    on their way, and no child undoes its work. How: each message takes 0.1 s.
    """

    async def late(*arguments: object) -> object:
        await asyncio.sleep(0.1)
        return await appender(*arguments)

    appender, sent = Outbox._appender, await failed(restate, tree)
    monkeypatch.setattr(Outbox, "_appender", late)
    await sent.retry()
    for _ in range(1000):
        await asyncio.sleep(0 if done else 0.01)
    await sent.kill()
    before = done["ship"]
    await restate.time.advance(HOUR)
    assert {one.status for one in await restate.invocations()} == {"completed"}
    assert done["ship"] - before <= 3 and before < 20 and not done["refund"]


async def test_an_old_callback_answers_no_repeated_callee(restate: Cluster) -> None:
    """Goal: a callee without a key starts over under its id, with new awakeables."""
    sent = await failed(restate, calls_approve)
    await answer(restate, RETRY, sent.id, OVER)
    await restate.time.advance(HOUR)
    for id, value in zip(asked, ("old", "new"), strict=True):
        await restate.resolve_awakeable(id, value)
    assert await sent.attach() == "new"


async def test_other_handlers_get_their_own_question(restate: Cluster) -> None:
    """Goal: an answer about one handler does not count for another with the same flags."""
    runs = [await failed(restate, shape) for shape in (notes, "Bank/ship_or_note")]
    request = BatchRequest(RETRY, Selection(tuple(one.id for one in runs)))
    questions = (await run_batch(restate, request)).questions
    assert {one.ids: one.text.rpartition(" ")[2] for one in questions} == {
        (runs[0].id,): "'Order/run'.",
        (runs[1].id,): "'Bank/ship_or_note'.",
    }


async def test_a_cancelled_send_may_be_a_compensation(restate: Cluster) -> None:
    """Goal: the retry does not ship without the charge that the handler has cancelled."""
    sent = await failed(restate, trial)
    await restate.time.advance(HOUR)
    [question] = await answer(restate, RETRY, sent.id, OVER)
    await restate.time.advance(2 * DAY)
    assert "'(cancel)'" in question and done == {"charge": 1, "ship": 1}


async def test_a_failure_with_a_fallback_stays_caught(restate: Cluster) -> None:
    """Goal: nobody is paid in two ways, although both failures have the same name and error."""
    sent = await failed(restate, wires)
    await answer(restate, RETRY, sent.id)
    await sent.attach()
    assert done == {"cheque": 1, "b": 1, "ship": 1}


@pytest.mark.parametrize(("given", "charges"), [("Yes for 'Order/run'", 2), (GO_ON, 1)])
async def test_a_question_names_all_that_its_flags_cover(restate, given, charges) -> None:
    """Goal: a no for the callee's step does not silently count for the caller's of that name."""
    sent = await failed(restate, refunds_by_a_note)
    [question] = await answer(restate, RETRY, sent.id, given)
    await sent.attach()
    assert f"Also, {sent.id} went on with 'note'" in question
    assert done == {"charge": charges, "note": 2, "ship": 1}


@pytest.mark.parametrize(("given", "bonuses"), [("No, keep the results of", 1), (GO_ON, 2)])
async def test_a_later_call_is_kept_or_repeated(restate: Cluster, given, bonuses) -> None:
    """Goal: one answer does not pay a second time for a call that has succeeded."""
    sent = await failed(restate, collects)
    await answer(restate, RETRY, sent.id, given)
    await sent.attach()
    assert done == {"ship": 1, "bonus": bonuses}


class TestBesideAnOldNode:
    """The cluster's format stays 13."""

    @pytest.fixture(autouse=True)
    def old_format(self, monkeypatch) -> None:
        monkeypatch.setattr(cluster_format, "cluster_format", lambda _: 13)

    async def test_a_purge_that_cannot_keep_a_promise_is_refused(self, restate: Cluster) -> None:
        """Goal: `--keep` is never ignored."""
        sent = await failed(restate, promise, "check")
        await restate.call("Order/a/paid", "receipt")
        terms = RetryTerms(keep=("paid",))
        purge = BatchRequest(BatchAction.PURGE, Selection((sent.id,)), retry=terms)
        [refusal] = (await run_batch(restate, purge)).refusals
        assert "all nodes are upgraded" in refusal.error

    async def test_no_run_gets_a_tag(self, restate: Cluster) -> None:
        """Goal: an old leader would not send it."""
        sent = await restate.send("Order/a/run", "callback")
        await restate.time.advance(HOUR)
        await restate.resolve_awakeable(asked[0], "yes")
        assert (len(asked[0]), await sent.attach()) == (44, "yes")

    @pytest.mark.parametrize("shape", [saga, child_saga])
    async def test_a_saga_starts_over_under_another_key(self, restate: Cluster, shape) -> None:
        """Goal: an old replica can replace no run, and would repeat a purged callee's uuids."""
        sent = await failed(restate, shape)
        await answer(restate, RETRY, sent.id, OVER, "Yes, append -2")
        await restate.time.advance(HOUR)
        assert (done["charge"], done["refund"], done["ship"]) == (2, 1, 1)
