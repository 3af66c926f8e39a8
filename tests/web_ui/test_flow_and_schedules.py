"""The views of flow control and of schedules, in a real browser against a real node."""

from __future__ import annotations

import asyncio
import json
from datetime import timedelta
from typing import Any
from urllib.parse import quote

import pytest
import restate
from playwright.sync_api import Page, Route, expect

from restate_node import Tasks
from tests.process.node_processes import NodeProcess, http
from tests.process.sdk_services import serve_here
from tests.web_ui.shop import PEAR, call, faults, limit, register, schedule
from tests.web_ui.steps import MARKUP, auth, card, check_views, confirm, press, see

pytestmark = [pytest.mark.process, pytest.mark.medium]


def stored(node: NodeProcess, name: str) -> Any:
    return json.loads(http(f"{node.admin}/schedules/{name}")[1])


@pytest.mark.slow
def test_a_rule_is_made_used_and_changed(page: Page, node: NodeProcess) -> None:
    """Goal: the view shows what a rule holds back, and a change or a pause has its effect."""
    teller = restate.Service("Teller")

    @teller.handler(inactivity_timeout=timedelta(hours=1))
    async def serve(ctx: restate.Context) -> None:
        """It works. A handler that only waits would give its slot up."""
        await ctx.run_typed("serve", asyncio.Event().wait)

    register(node, serve_here(teller))
    auth(page, node, "flow?name=bank")
    press(page, "New rule…")
    page.keyboard.type("bank/*")
    page.keyboard.press("Tab")
    page.keyboard.type("1\n")
    see(page, "Idle")
    for _ in range(4):
        call(node, "restate/scope/bank/send/Teller/serve", limit_key="t1")
    expect(card(page, "Rules")).to_contain_text("1 of 1holds back 1 queue")
    expect(card(page, "Names under wildcards")).to_contain_text("bank/t1")
    queue = card(page, "Queues").get_by_role("row", name="bank/t1 → Teller")
    expect(queue).to_contain_text("a slot of bank/*")
    expect(queue.locator("[data-title=Waiting]")).to_have_text("3")

    press(queue, "Pause…")
    see(page, "keeps its 3 waiting calls")
    confirm(page, "Pause")
    press(page, "Edit…")
    page.get_by_label("At a time").fill("2")
    confirm(page, "Save")
    expect(card(page, "Rules")).to_contain_text("1 of 2")
    press(queue, "Resume…")
    confirm(page, "Resume")
    expect(queue.locator("[data-title=Waiting]")).to_have_text("2")

    press(page, "Delete…")
    confirm(page, "Delete")
    expect(queue.locator("[data-title=Running]")).to_have_text("4")
    queue.get_by_role("link").click()
    see(page, "4 invocations")


def test_values_set_by_hand_are_shown_and_reset(page: Page, node: NodeProcess) -> None:
    """Goal: the views show both values, and reset one in a step. How: a limit and a schedule."""

    def tasks(concurrency: int) -> str:
        async def sweep() -> None: ...

        chores = Tasks("Chores")
        chores.task(concurrency=concurrency, cron="0 3 * * *")(sweep)
        return serve_here(chores.service)

    register(node, tasks(8))
    auth(page, node, "flow?name=Chores.sweep")
    press(page, "Edit…")
    see(page, "The task Chores/sweep declares this.")
    page.get_by_label("At a time").fill("1")
    confirm(page, "Save")
    listed = card(page, "Set by hand")
    expect(listed.locator("[data-title='By hand']")).to_have_text("1")
    expect(listed.locator("[data-title='In the code']")).to_have_text("8")

    auth(page, node, "schedule-form?name=tasks.Chores.sweep")
    expect(page.locator("h1")).to_have_text("Change tasks.Chores.sweep")
    see(page, "The task Chores/sweep declares this.")
    auth(page, node, "schedules/tasks.Chores.sweep")
    press(page, "Delete…")
    see(page, "The task Chores/sweep declares this.")
    confirm(page, "Delete")
    press(listed.get_by_role("row", name="sweep.cron"), "Reset…")
    see(page, "It changes from none to 0 3 * * *.")
    confirm(page, "Reset")
    expect(listed).to_have_count(0)
    assert stored(node, "tasks.Chores.sweep")["cron"] == "0 3 * * *"

    body = json.dumps({"uri": tasks(4), "dry_run": True}).encode()
    changed = json.loads(http(f"{node.admin}/deployments", body)[1])["changed_settings"]
    assert changed == ["Chores: sweep.concurrency changes from 1 to 4"]
    page.goto(page.url.partition("#")[0] + "#/services/Chores")
    press(listed, "Reset…")
    see(page, "It changes from 1 to 8.")
    confirm(page, "Reset")
    expect(listed).to_have_count(0)


@pytest.mark.slow
def test_a_rule_is_not_overwritten_unseen(page: Page, node: NodeProcess) -> None:
    """Goal: a form refuses a bad, known or changed rule, keeps a rate, and can remove it."""
    limit(node, "post", rate={"count": 5, "per": "hour", "burst": 3})
    auth(page, node, "flow?name=post")
    press(page, "New rule…")
    for pattern, refusal in {"a b": "invalid pattern", "post": "exists already"}.items():
        page.get_by_label("Pattern").fill(pattern)
        press(page, "Save")
        see(page, refusal)
        expect(page.get_by_role("alert")).not_to_contain_text("$[0]")
    press(page, "Close")
    press(page, "Edit…")
    limit(node, "post", concurrency=77)
    press(page, "Save")
    see(page, "The rule has changed since you began")
    press(page, "Close")
    see(page, "77")
    press(page, "Edit…")
    page.get_by_label("Description").fill("letters")
    confirm(page, "Save")
    expect(card(page, "Rules")).to_contain_text("letters775 per hourbursts of 3")
    press(page, "Edit…")
    page.get_by_label("Starts").fill("")
    confirm(page, "Save")
    expect(card(page, "Rules")).to_contain_text("letters77unlimited")


def test_a_schedule_from_creation_to_deletion(page: Page, node: NodeProcess) -> None:
    """Goal: each button does what it says, and the runs appear with their outcomes."""
    auth(page, node, "schedules")
    page.get_by_role("link", name="New schedule").click()
    page.get_by_label("Name").fill("pay")
    page.get_by_label("Service").select_option("Payment")
    page.get_by_label("Input").fill('"hana"')
    page.get_by_label("Minute, hour").fill("61 * * * *")
    see(page, "invalid cron expression")
    page.get_by_label("Minute, hour").fill("0 12 29 2 *")
    page.get_by_label("Time zone").fill("Asia/Tokyo")
    expect(card(page, "Next runs").locator("li")).to_have_count(5)
    press(page, "Create")
    see(page, "has not run yet")
    first = card(page, "Next runs").locator("time").first
    expect(first).to_have_attribute("title", stored(node, "pay")["next_run_at"])
    expect(card(page, "Next runs").locator("li")).to_have_count(5)

    for outcome in ("Succeeded", "no funds"):
        press(page, "Run now…")
        confirm(page, "Run now")
        expect(card(page, "Last runs")).to_contain_text(outcome)
        faults["hana"] = "no funds"
    expect(card(page, "Last runs").locator("tbody tr")).to_have_count(2)
    press(page, "Run now…")
    press(page.get_by_role("dialog"), "Run now")
    see(page, "wait for it, or cancel it")

    auth(page, node, "schedules")
    row = page.get_by_role("row", name="pay Payment/charge")
    expect(row).to_contain_text("Retrying")
    for verb, status in {"Pause": "Paused", "Resume": "Active"}.items():
        press(row, f"{verb}…")
        confirm(page, verb)
        expect(row).to_contain_text(status)
    row.get_by_role("link", name="pay").click()
    press(page, "Delete…")
    confirm(page, "Delete")
    see(page, "Handlers that the cluster calls")
    assert http(f"{node.admin}/schedules/pay")[0] == 404


@pytest.mark.slow
def test_a_change_keeps_the_other_fields(page: Page, node: NodeProcess) -> None:
    """Goal: all digits and milliseconds survive the form, and a stale form saves nothing."""
    body = {"name": "fig", "amount": 2**53 + 1, "price": 1.0}
    fields = {"start": "2090-01-01T00:00:00.250Z", "jitter": "5s", "scope": "eu", "limit_key": "a"}
    schedule(node, "refill", "Cart/a/b/add", body=body, cron="@daily", overlap="queue", **fields)
    before = stored(node, "refill")
    auth(page, node, "schedule-form?name=refill")
    page.get_by_label("When").select_option("every")
    page.get_by_label("Every").fill("2h")
    press(page, "Save")
    see(page, "every 2h")
    after = stored(node, "refill")
    changed = {name for name in before if repr(before[name]) != repr(after[name])}
    assert changed == {"cron", "every", "next_run_at"}
    page.get_by_role("link", name="Change").click()
    page.get_by_label("Every").fill("3h")
    schedule(node, "refill", "Cart/c/add", "PUT", body=PEAR, every="4h")
    press(page, "Save")
    see(page, "Nothing was saved")
    assert stored(node, "refill")["every"] == "4h"


@pytest.mark.slow
def test_hostile_text_and_a_reader(page: Page, node: NodeProcess) -> None:
    """Goal: markup stays text at all sizes, and a viewer who may change nothing gets no control."""
    text = MARKUP + "x" * 90
    key = quote(text, safe="")
    limit(node, "evil", text, rate={"count": 1, "per": "day"})
    for _ in range(2):
        call(node, f"restate/scope/evil/send/Cart/{key}/add", PEAR)
    schedule(node, "evil", f"Cart/{text}/add", body={"name": text, "amount": 1}, every="24h")

    def as_reader(route: Route) -> None:
        route.fulfill(json=route.fetch().json() | {"may": []})

    views = {
        "flow": f"evil → Cart/{text}",
        "flow?name=evil/x": text,
        f"flow?name={key}": "No rule applies",
        "schedules": f"Cart/{text}/add",
        "schedules/evil": f'"name": "{text}"',
        f"schedules/{key}": f"named {text}",
    }
    check_views(page, node, views | {"schedule-form?name=evil": "Next runs"})
    expect(page.get_by_label("Key", exact=True)).to_have_value(text)
    page.route("**/ui/api/cluster", as_reader)
    see(page, "may not change")
    for view, expected in views.items():
        auth(page, node, view)
        see(page, expected)
        assert page.locator("main :is(button, a.button)").count() == 0, view
    page.unroute_all(behavior="ignoreErrors")
