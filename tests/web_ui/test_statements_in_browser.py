"""The page says what is true, or that it cannot know. In a real browser against a real node."""

from __future__ import annotations

import asyncio
import re
import threading
from datetime import timedelta

import pytest
import restate
from playwright.sync_api import Page, expect

from tests.access.guarded_node import logged
from tests.process.node_processes import NodeProcess, eventually
from tests.process.sdk_services import serve_here
from tests.web_ui.shop import PEAR, WITHIN_S, call, register, rows, schedule, send, wait_for_rows
from tests.web_ui.steps import auth, card, confirm, lost_answers, press, run_query, see

pytestmark = [pytest.mark.process, pytest.mark.medium]

SOON = timedelta(milliseconds=100)
QUICK = restate.InvocationRetryPolicy(initial_interval=SOON, max_interval=SOON, max_attempts=10**6)
ENDLESS = """select count(*) from generate_series(1, 10000000) a, generate_series(1, 10000000) b
    where a.value * b.value % 7 = 3"""


def failing_at(row: int) -> str:
    return f"""select cast(case when value = {row} then 'n/a' else cast(value as text) end as int)
        from generate_series(1, {row})"""


def test_a_late_error_is_the_error_of_the_query(page: Page, node: NodeProcess) -> None:
    """Goal: also after megabytes, also in `restatectl`, and without a traceback."""
    auth(page, node, "sql")
    for row in (20_000, 400_000):
        run_query(page, "select 1")
        see(page, "Download")
        run_query(page, failing_at(row))
        expect(page.get_by_role("alert")).to_contain_text("Cannot cast string 'n/a'")
        expect(page.get_by_role("alert")).not_to_contain_text("limit")
        outcome = node.ctl("sql", failing_at(row))
        assert outcome.code == 1 and "Cannot cast string 'n/a'" in outcome.err
        with pytest.raises(Exception, match=r"HTTP Error 500|IncompleteRead"):
            rows(node, failing_at(row).replace("from", "as a_long_name from"))
    assert not logged(node, "Traceback")


def test_an_example_replaces_a_slow_query(page: Page, node: NodeProcess) -> None:
    """Goal: the result belongs to the text above it."""
    auth(page, node, "sql")
    see(page, "sys_inbox")
    run_query(page, ENDLESS)
    expect(page.get_by_role("button", name="Cancel query")).to_be_visible()
    press(page, "Longest queues")
    expect(page.locator(".result th")).to_have_text(["service_name", "service_key", "waiting"])


def test_a_call_is_retrying_while_its_next_attempt_runs(page: Page, node: NodeProcess) -> None:
    """Goal: overview, list, bulk action and `restatectl` agree. How: second attempts that hang."""
    bank, may_end = restate.Service("Bank", invocation_retry_policy=QUICK), threading.Event()
    attempts: list[str] = []

    @bank.handler()
    async def pay(ctx: restate.Context) -> None:
        async def transfer() -> None:
            attempts.append(ctx.request().id)
            while attempts.count(ctx.request().id) > 1 and not may_end.is_set():  # noqa: ASYNC110
                await asyncio.sleep(0.05)
            raise TimeoutError("the bank is silent")

        await ctx.run_typed("transfer", transfer)

    register(node, serve_here(bank))
    sent = [send(node, "Bank/pay") for _ in range(3)]
    eventually(lambda: len(attempts) == 6, WITHIN_S, "all second attempts run")
    listed = node.ctl_json("invocations", "list", "--status", "retrying", "--service", "Bank")
    assert all(id in str(listed) for id in sent)
    move = "invocations resume --status retrying --service Bank --to latest --dry-run"
    planned = node.ctl(*move.split())
    assert "their running steps start again" in planned.out + planned.err
    auth(page, node, "")
    row = card(page, "Needs attention").get_by_role("row", name="the bank is silent")
    expect(row).to_contain_text("Retrying")
    service = card(page, "Services").get_by_role("row", name="Bank")
    expect(service.locator("[data-title=Retrying]")).to_have_text("3")
    expect(service.locator("[data-title=Running]")).to_have_text("0")
    auth(page, node, f"invocations/{sent[0]}")
    see(page, "is running again after a failure in the step transfer")
    auth(page, node, "invocations?service=Bank&status=running")
    see(page, "No invocation matches")
    page.get_by_role("button", name="Retrying 3").click()
    expect(page.locator("tbody .badge")).to_have_text(["▲Retrying"] * 3)
    press(page, "Kill…")
    confirm(page, "Kill all")
    see(page, "Killed 3 of 3 invocations")
    may_end.set()


def test_a_cancellation_that_cannot_arrive(page: Page, node: NodeProcess) -> None:
    """Goal: the page does not call them cancelled, and names Kill. How: fail before a step."""
    broken = restate.Service("Broken", invocation_retry_policy=QUICK)

    @broken.handler()
    async def run(ctx: restate.Context) -> None:
        raise ValueError("no configuration")

    register(node, serve_here(broken))
    auth(page, node, f"invocations/{send(node, 'Broken/run')}")
    see(page, "no configuration")
    expect(page.locator("h1")).to_contain_text("Retrying")
    press(page, "Cancel…")
    see(page, "it gets further attempts: kill it")
    auth(page, node, "invocations?service=Broken&status=retrying")
    press(page, "Cancel…")
    see(page, "One that keeps failing before that gets further attempts: kill it")
    confirm(page, "Cancel all")
    see(page, "Sent a cancellation to 1 of 1 invocation")
    expect(page.locator("tbody .tag")).to_have_text("cancelling")
    press(page, "Cancel…")
    see(page, "Some are cancelled already, and still open")
    press(page, "Close")
    press(page, "Kill…")
    confirm(page, "Kill all")
    see(page, "No invocation matches")


@pytest.mark.slow
def test_a_group_of_mismatches_leads_to_its_calls(page: Page, node: NodeProcess) -> None:
    """Goal: although the overview rewrites their message. How: a step that changes its name."""
    once = restate.InvocationRetryPolicy(max_attempts=1, on_max_attempts="pause")
    moody, names = restate.Service("Moody", invocation_retry_policy=once), ["before"]

    @moody.handler(inactivity_timeout=SOON)
    async def run(ctx: restate.Context) -> None:
        await ctx.run_typed(names[-1], lambda: None)
        await ctx.sleep(timedelta(hours=1))

    register(node, serve_here(moody))
    sent = [send(node, "Moody/run") for _ in range(2)]
    wait_for_rows(node, "target_service_name = 'Moody' and status = 'suspended'", 2)
    names.append("after")
    node.ctl_json("invocations", "pause", *sent)
    node.ctl_json("invocations", "resume", *sent)
    wait_for_rows(node, "status = 'paused' and last_failure like '[570%'", 2)
    auth(page, node, "")
    row = card(page, "Needs attention").get_by_role("row", name="Moody/run")
    expect(row.locator("[data-title=Invocations]")).to_have_text("2")
    row.get_by_role("link").click()
    expect(page.get_by_role("heading", name="2 invocations")).to_be_visible()


def test_a_change_of_state_with_an_unknown_outcome(page: Page, node: NodeProcess) -> None:
    """Goal: an applied change is not called dropped. How: it waits between two handlers."""
    counter, may_end = restate.VirtualObject("Counter"), threading.Event()

    @counter.handler()
    async def add(ctx: restate.ObjectContext) -> None:
        ctx.set("n", (await ctx.get("n") or 0) + 1)

    @counter.handler()
    async def hold(ctx: restate.ObjectContext) -> None:
        await ctx.run_typed("hold", lambda: may_end.wait(WITHIN_S))

    register(node, serve_here(counter))
    send(node, "Counter/a/add")
    send(node, "Counter/a/hold")
    auth(page, node, "state?service=Counter&key=a")
    see(page, "Locked by Counter/a/hold")
    press(page, "Edit")
    page.get_by_label("New value of n").fill("50")
    press(page, "Review…")
    confirm(page, "Save 1 change")
    see(page, "waits its turn")
    send(node, "Counter/a/add")
    may_end.set()
    expect(page.locator(".entry pre")).to_have_text("51")
    expect(page.locator(".notice").last).to_contain_text(re.compile("is unknown whether|is saved"))


def test_saving_again_after_a_lost_answer(page: Page, node: NodeProcess) -> None:
    """Goal: the page says that the state and the schedule are stored."""
    call(node, "Cart/lost/add", PEAR)
    auth(page, node, "state?service=Cart&key=lost")
    press(page, "Edit")
    page.get_by_label("New value of total").fill("99")
    press(page, "Review…")
    with lost_answers(page, "**/services/Cart/state"):
        press(page, "Save 1 change")
        see(page, "The change may have happened")
    confirm(page, "Save 1 change")
    see(page, "Your change is saved")

    schedule(node, "lost", "Greeter/greet", body="a", every="5h")
    auth(page, node, "schedule-form?name=lost")
    page.get_by_label("Every").fill("6h")
    with lost_answers(page, "**/internal/schedules/lost"):
        press(page, "Save")
        see(page, "It may be saved")
    press(page, "Save")
    see(page, "every 6h")


def test_links_to_what_is_gone(page: Page, node: NodeProcess) -> None:
    """Goal: a message, and not another handler's form or an endless wait."""
    auth(page, node, "services/Greeter?handler=wave")
    see(page, "Greeter has no handler wave")
    expect(page.get_by_role("button", name="Call")).to_have_count(0)
    auth(page, node, "manual/nowhere")
    see(page, "The manual has no page nowhere")
    page.route("**/manual/lists.md", lambda route: route.fulfill(body="- a\n  - b\n  - c\n- d\n"))
    auth(page, node, "manual/lists")
    expect(page.locator(".manual li li")).to_have_text(["b", "c"])


@pytest.mark.slow
def test_a_long_list(page: Page, node: NodeProcess) -> None:
    """Goal: it has a total, keeps its length after Back, and a search finds only starts of ids."""
    sent = [send(node, "Cart/long/count", 0) for _ in range(60)]
    wait_for_rows(node, "target_handler_name = 'count' and status = 'completed'", 60)
    auth(page, node, "invocations?service=Cart&handler=count")
    expect(page.get_by_role("button", name="Completed 60")).to_be_visible()
    press(page, "Show more")
    expect(page.locator("tbody tr")).to_have_count(60)
    page.locator("tbody a").last.click()
    see(page, "Timeline")
    page.go_back()
    expect(page.locator("tbody tr")).to_have_count(60)
    page.get_by_label("Contains").fill(sent[0][-6:])
    see(page, "No invocation matches")
    page.get_by_label("Contains").fill(sent[0][:-1])
    expect(page.locator("tbody tr")).to_have_count(1)
