"""Each kind of question leads to a run that succeeds, in a real browser against a real node."""

from __future__ import annotations

import asyncio
from collections import Counter
from datetime import timedelta

import pytest
import restate
from playwright.sync_api import Page, Route, expect

from tests.process.node_processes import NodeProcess, eventually, http
from tests.process.sdk_services import serve_here
from tests.web_ui.shop import WITHIN_S, call, register, rows, send, wait_for_rows
from tests.web_ui.steps import MARKUP, auth, confirm, press, see

pytestmark = [pytest.mark.process, pytest.mark.medium]

OVER, RETRY = "Yes, start over", "Retry"
job, teller = restate.Workflow("Job"), restate.Service("Teller")
shelf = restate.VirtualObject("Shelf")
done: Counter[str] = Counter()
outage: set[str] = set()
callbacks: list[str] = []


async def pay(what: str) -> bool:
    if what == "ship" and outage:
        raise restate.TerminalError("no carrier")
    done[what] += 1
    if what == "long" and outage:
        await asyncio.sleep(WITHIN_S)
    return not outage


def step(ctx, what: str):
    return ctx.run_typed(what, pay, what=what)


@teller.handler()
async def do(ctx: restate.Context, what: str) -> None:
    await step(ctx, what)


@shelf.handler()
async def add(ctx: restate.ObjectContext, what: str) -> bool:
    ctx.set("count", (await ctx.get("count") or 0) + 1)
    return await step(ctx, what)


@job.main()
async def run(ctx: restate.WorkflowContext, shape: str) -> None:
    await globals()[shape](ctx)


async def saga(ctx) -> None:
    await ctx.service_call(do, "charge", idempotency_key=ctx.key())
    try:
        await ctx.service_call(do, "ship")
    except restate.TerminalError:
        await step(ctx, "refund")
        raise


async def notes(ctx) -> None:
    try:
        await step(ctx, "ship")
    except restate.TerminalError:
        await step(ctx, MARKUP)
        raise


async def pages(ctx) -> None:
    try:
        await step(ctx, "ship")
    except restate.TerminalError:
        id, seen = ctx.awakeable()
        await ctx.run_typed("page", lambda: callbacks.append(id))
        await seen
        raise


async def deadline(ctx) -> None:
    late = ctx.sleep(timedelta(seconds=9), "deadline")
    await restate.select(ship=step(ctx, "ship"), late=late)


async def parallel(ctx) -> None:
    async for one in restate.as_completed(step(ctx, "long"), step(ctx, "ship")):
        await one


async def bad_result(ctx) -> None:
    if not await step(ctx, "ask"):
        raise restate.TerminalError("the answer is bad")
    await step(ctx, "ship")


async def calls(ctx) -> None:
    await ctx.service_call(do, "ship")


async def waits(ctx) -> None:
    await ctx.service_call(do, "long")


async def reminds(ctx) -> None:
    try:
        await step(ctx, "ship")
    except restate.TerminalError:
        ctx.service_send(do, "remind", send_delay=timedelta(days=1))
        raise


async def leaves_a_call(ctx) -> None:
    try:
        await step(ctx, "ship")
    except restate.TerminalError:
        await ctx.service_call(do, "long").invocation_id()
        raise


async def approves(ctx) -> None:
    await step(ctx, "ship")
    await ctx.promise("approved").value()


@job.handler()
async def approve(ctx: restate.WorkflowSharedContext, answer: str) -> str:
    await ctx.promise("approved").resolve(answer)
    return answer


@pytest.fixture(autouse=True)
def in_an_outage(node: NodeProcess) -> None:
    done.clear()
    callbacks.clear()
    outage.add("carrier")
    if not rows(node, "select name from sys_service where name = 'Job'"):
        register(node, serve_here(job, teller, shelf))


def failed(node: NodeProcess, shape: str, key: str) -> str:
    id = send(node, f"Job/{key}/run", shape)
    if shape == "pages":
        eventually(lambda: callbacks, WITHIN_S, "a person is paged")
        http(f"{node.ingress}/restate/awakeables/{callbacks[0]}/resolve", b"true")
    wait_for_rows(node, f"id = '{id}' and completion_result = 'failure'")
    return id


def finish(page: Page, node: NodeProcess, id: str, *buttons: str, verb: str = RETRY) -> None:
    """End the outage, and press the verb and then these buttons. The last one closes the dialog."""
    outage.clear()
    auth(page, node, f"invocations/{id}")
    press(page, f"{verb}…")
    for button in buttons[:-1]:
        press(page.get_by_role("dialog"), button)
    confirm(page, buttons[-1])
    see(page, "This invocation succeeded")
    assert done["ship"] == 1


def slow(*values: object):
    return pytest.param(*values, marks=pytest.mark.slow, id=str(values[0]))


@pytest.mark.parametrize(
    ("shape", "buttons"),
    [
        pytest.param("saga", [OVER, "Purge", "Restart"], id="saga"),
        slow("notes", [f"No, go on, and let {MARKUP!r} run again", RETRY]),
        slow("pages", ["No, go on, and let 'page' run again", "No, go on", RETRY]),
        slow("deadline", ["Yes, let it begin again", RETRY]),
        slow("parallel", ["Yes, let it run again", RETRY]),
        slow("leaves_a_call", ["No, go on", RETRY]),
        slow("bad_result", ["The result of 'ask' was bad: run it again", RETRY]),
    ],
)
def test_answers_finish_a_run(page: Page, node: NodeProcess, shape: str, buttons) -> None:
    """Goal: only buttons are needed, and each answer shows its new plan first."""
    finish(page, node, failed(node, shape, shape), *buttons)
    assert done["charge"] - done["refund"] == (shape == "saga")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("shape", "answers"),
    [
        ("saga", ["Yes, purge them first", "Purge"]),
        ("saga", ["No, keep the results of 'Teller/do'"]),
        ("reminds", ["Yes, go on beside it"]),
        ("approves", ["Yes, keep it"]),
    ],
)
def test_answers_finish_a_restart(page: Page, node: NodeProcess, shape: str, answers) -> None:
    """Goal: for each thing that the former run has left."""
    id = failed(node, shape, key := f"{shape}-{len(answers)}")
    if shape == "approves":
        call(node, f"Job/{key}/approve", "yes")
    finish(page, node, id, *answers, "Restart", verb="Restart")
    assert done["charge"] == (len(answers) if shape == "saga" else 0)


@pytest.mark.slow
def test_a_filter_asks_about_a_killed_callee(page: Page, node: NodeProcess) -> None:
    """Goal: the answer names the run by its id, which overrides the kill."""
    id = send(node, "Job/killed/run", "waits")
    [callee] = wait_for_rows(node, f"invoked_by_id = '{id}' and journal_size = 2")  # in its step
    node.ctl_json("invocations", "kill", callee["id"])
    wait_for_rows(node, f"id = '{id}' and completion_result = 'failure'")
    outage.clear()
    auth(page, node, "invocations?service=Job&key=killed")
    for button in ("Retry…", "Yes, go on", "Yes, let it run again"):
        press(page, button)
    confirm(page, RETRY)
    wait_for_rows(node, f"id = '{id}' and completion_result = 'success'")


@pytest.mark.slow
def test_a_changed_object(page: Page, node: NodeProcess) -> None:
    """Goal: the safest choice is first, and nothing can be confirmed without a choice."""
    id = send(node, "Shelf/top/add", "ship")
    call(node, "Shelf/top/add", "other")
    auth(page, node, f"invocations/{id}")
    press(page, "Retry…")
    expect(page.locator(".question > button")).to_have_text([OVER, "No, go on"])
    expect(page.get_by_role("button", name=RETRY, exact=True)).to_be_disabled()
    press(page, "Close")
    finish(page, node, id, "No, go on", RETRY)


@pytest.mark.slow
def test_a_callee_leads_to_its_caller(page: Page, node: NodeProcess) -> None:
    """Goal: the question links to the caller, and asks again once that is gone."""
    caller = failed(node, "saga", "above")
    [callee] = wait_for_rows(node, f"invoked_by_id = '{caller}' and completion_result = 'failure'")
    auth(page, node, f"invocations/{callee['id']}")
    press(page, "Retry…")
    page.locator(f".question a[href$='{caller}']").click()
    see(page, "Job/above/run")
    node.ctl_json("invocations", "purge", caller)
    finish(page, node, callee["id"], "Yes, go on", RETRY)


@pytest.mark.slow
def test_open_rows_show_the_new_results(page: Page, node: NodeProcess) -> None:
    """Goal: no failure stays below a success. How: retry from the row of the failed call."""
    auth(page, node, f"invocations/{failed(node, 'calls', 'rows')}")
    page.get_by_role("button", name="output").click()
    page.get_by_role("button", name="call Teller/do").click()
    outage.clear()
    page.get_by_role("button", name="Retry from this step…").first.click()
    confirm(page, RETRY)
    see(page, "This invocation succeeded")
    expect(page.locator(".timeline")).not_to_contain_text("no carrier")


@pytest.mark.slow
def test_a_succeeded_workflow_gets_another_key(page: Page, node: NodeProcess) -> None:
    """Goal: the question of a restart has its button, too."""
    outage.clear()
    auth(page, node, f"invocations/{send(node, 'Job/fine/run', 'calls')}")
    press(page, "Restart…")
    press(page, "Yes, append -2 to its key")
    confirm(page, "Restart")
    wait_for_rows(node, "target = 'Job/fine-2/run' and completion_result = 'success'")


@pytest.mark.slow
def test_a_refusal_is_checked_again(page: Page, node: NodeProcess) -> None:
    """Goal: without closing the dialog. How: a plan without an answer, then one that refuses."""

    def refuse(route: Route) -> None:
        refusals = [{"id": str(n), "error": f"leader {n} is busy: try again"} for n in range(11)]
        route.fulfill(json=route.fetch().json() | {"subjects": [], "refusals": refusals})

    auth(page, node, f"invocations/{failed(node, 'calls', 'again')}")
    page.route("**/batches/plan", lambda route: route.abort(), times=1)
    press(page, "Retry…")
    see(page, "The node did not answer")
    page.route("**/batches/plan", refuse, times=1)
    press(page, "Check again")
    press(page, "Show more")
    see(page, "leader 10 is busy: try again")
    press(page, "Check again")
    see(page, "To run again: 1 failed call")


@pytest.mark.slow
def test_each_kind_of_many_runs_gets_its_answer(page: Page, node: NodeProcess) -> None:
    """Goal: one dialog for two sagas, two runs that only note their failure, and a plain one."""
    node.ctl_json("invocations", "purge", "--where", "true")
    for number, shape in enumerate(("saga", "saga", "notes", "notes", "calls")):
        failed(node, shape, f"many-{number}")
    outage.clear()
    auth(page, node, "invocations?service=Job")
    press(page, "Retry…")
    expect(page.get_by_text("Your answer also counts for 1 more")).to_have_count(2)
    press(page.locator(".question", has_text="'refund'"), OVER)
    press(page, "Purge all")
    press(page, "Restart all")
    press(page, f"No, go on, and let {MARKUP!r} run again")
    see(page, "Retry: 2 invocations")
    press(page, "Retry all")
    see(page, "This changes 1 invocation:")
    confirm(page, "Retry all")
    wait_for_rows(node, "target_service_name = 'Job' and completion_result = 'success'", 5)
    assert (done["charge"], done["refund"], done["ship"]) == (4, 2, 5)
