"""Counts agree with their lists, and views follow the cluster. In a real browser."""

from __future__ import annotations

import json
import re
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
import restate
from playwright.sync_api import Page, Route, expect

from tests.process.node_processes import NodeProcess, http
from tests.process.sdk_services import serve_here, serving
from tests.web_ui.shop import PEAR, call, failing_checkout, register, schedule, send, wait_for_rows
from tests.web_ui.steps import auth, card, confirm, press, see

pytestmark = [pytest.mark.process, pytest.mark.medium]


def search(page: Page, text: str) -> None:
    page.get_by_label("Search").press_sequentially(f"{text}\n")


def test_only_a_whole_id_opens_an_invocation(page: Page, node: NodeProcess) -> None:
    """Goal: its beginning, and an idempotency key that looks like one, are searched for."""
    url, key = f"{node.ingress}/Greeter/greet/send", {"idempotency-key": "inv_2027_117"}
    headers = key | {"content-type": "application/json"}
    sent = page.request.post(url, data=b'"Ada"', headers=headers).json()["invocationId"]
    for text in (sent[:20], "inv_2027_117"):
        auth(page, node, "cluster")
        search(page, text)
        expect(page.locator("tbody code")).to_have_attribute("title", sent)
    search(page, sent)
    see(page, "Timeline")


def test_the_text_of_the_search_ends_before_its_hint(page: Page, node: NodeProcess) -> None:
    """Goal: at any width. How: its padding covers the hint."""
    auth(page, node, "cluster")
    end = "(e) => e.getBoundingClientRect().right - parseFloat(getComputedStyle(e).paddingRight)"
    hint = page.locator("[role=search] kbd").bounding_box()
    assert hint is not None and page.get_by_label("Search").evaluate(end) <= hint["x"]


def test_the_open_invocations_of_a_deployment(page: Page, node: NodeProcess) -> None:
    """Goal: count, list and action include calls that are not pinned. How: a stopped service."""
    gone = restate.Service("Gone")

    @gone.handler()
    async def run(ctx: restate.Context) -> None:
        """Is never reached."""

    with serving(gone) as address:
        register(node, address)
    for path in ("Gone/run", "Gone/run", "Gone/run?delay=1h", "Greeter/linger"):
        send(node, path)
    auth(page, node, "services")
    page.get_by_role("row", name=address).get_by_role("link", name="3", exact=True).click()
    expect(page.locator("tbody a")).to_have_text(["Gone/run"] * 3)
    press(page, "Kill…")
    confirm(page, "Kill all")
    see(page, "Killed 3 of 3 invocations")


def test_the_overview_says_that_it_is_cut(page: Page, node: NodeProcess) -> None:
    """Goal: the older failures can be found, and a finding quotes its error as an example."""
    once = restate.InvocationRetryPolicy(max_attempts=1, on_max_attempts="pause")
    flood = restate.Service("Flood", invocation_retry_policy=once)

    async def fail(ctx: restate.Context, error: str) -> None:
        raise ValueError(error)

    for name in ("early", "late"):
        flood.handler(name)(fail)
    register(node, serve_here(flood))
    for error in ("no card", "no stock"):
        send(node, "Flood/early", error)
    wait_for_rows(node, "target_service_name = 'Flood' and status = 'paused'", 2)
    auth(page, node, "")
    see(page, "2 invocations of Flood/early are paused after failures (such as ")
    expect(card(page, "Needs attention")).not_to_contain_text("may be missing")
    with ThreadPoolExecutor(8) as callers:
        list(callers.map(lambda _: send(node, "Flood/late", "no power"), range(200)))
    see(page, "other kinds may be missing")
    card(page, "Needs attention").get_by_role("link", name="paused").click()
    page.get_by_label("Contains").fill("early")
    see(page, "2 invocations")


def test_rows_come_after_the_pointer_has_left(page: Page, node: NodeProcess) -> None:
    """Goal: also if the rows had vanished under it."""
    call(node, "Cart/pointed/add", PEAR)
    auth(page, node, "invocations?key=pointed")
    page.locator("tbody tr").hover()
    see(page, "New rows wait")
    page.get_by_label("Contains").fill("nothing")
    see(page, "No invocation matches")
    page.mouse.move(0, 0)
    page.get_by_label("Contains").fill("")
    expect(page.locator("tbody tr")).to_have_count(1)
    call(node, "Cart/pointed/add", PEAR)
    expect(page.locator("tbody tr")).to_have_count(2)


def test_the_call_form_follows_a_registration(page: Page, node: NodeProcess) -> None:
    """Goal: it checks the new type, keeps what is typed, and knows that the handler is public."""
    changing = restate.Service("Changing")

    async def number(ctx: restate.Context, value: int) -> None:
        """The handler before."""

    async def text(ctx: restate.Context, value: str) -> None:
        """The handler after."""

    changing.handler("run", ingress_private=True)(number)
    address = register(node, serve_here(changing))
    auth(page, node, "services/Changing")
    see(page, "This handler is private")
    page.get_by_label("Input").fill("")
    see(page, "input must be of type integer")
    page.get_by_label("Input").fill("7")
    changing.handlers.clear()
    changing.handler("run", ingress_private=False)(text)
    overwrite = json.dumps({"uri": address, "force": True}).encode()
    assert http(f"{node.admin}/deployments", overwrite)[0] == 200
    see(page, "input must be of type string")
    expect(page.get_by_label("Input")).to_have_value("7")
    expect(page.locator("main")).not_to_contain_text("This handler is private")


def test_no_edit_waits_behind_another(page: Page, node: NodeProcess) -> None:
    """Goal: a second tab is refused, and sees the waiting change after a reload."""

    def review(tab: Page, total: str) -> None:
        auth(tab, node, "state?service=Cart&key=locked")
        press(tab, "Edit")
        tab.get_by_label("New value of total").fill(total)
        press(tab, "Review…")

    holder, other = failing_checkout(node, "locked", "no card"), page.context.new_page()
    review(other, "60")
    review(page, "50")
    held: list[Route] = []

    def hold_queries(saving: Route) -> None:
        page.route("**/query", lambda route: held.append(route))
        saving.continue_()

    page.route("**/services/Cart/state", hold_queries)
    confirm(page, "Save 1 change")
    see(page, "waits its turn")
    assert page.get_by_role("button", name="Edit").is_disabled(), "before the next load"
    page.unroute_all()
    press(other, "Save 1 change")
    see(other, "Nothing was saved. A change of this state waits")
    other.close()
    page.reload()
    see(page, "A change of this state waits")
    expect(page.get_by_role("button", name="Edit")).to_be_disabled()
    assert page.request.patch(f"{node.admin}/invocations/{holder}/kill").ok
    expect(page.locator(".entry pre").last).to_have_text("50")
    expect(page.get_by_role("button", name="Edit")).to_be_enabled()


def test_a_call_that_is_cancelled_before_it_begins(page: Page, node: NodeProcess) -> None:
    """Goal: the dialog says that it is forgotten, and the page does not doubt its id."""
    auth(page, node, f"invocations/{send(node, 'Cart/never/add?delay=1h', PEAR)}")
    press(page, "Cancel…")
    expect(page.get_by_role("dialog")).to_contain_text("its idempotency key is free again")
    confirm(page, "Cancel invocation")
    see(page, "It has ended, and is not retained")
    expect(page.locator("h1")).to_have_text("Cart/never/add")
    expect(page.get_by_role("alert")).to_have_count(0)


def test_the_runs_of_a_schedule_with_a_new_target(page: Page, node: NodeProcess) -> None:
    """Goal: those of another key are found, and those of another handler are said to be missing."""
    fields = {"body": 1, "cron": "0 12 29 2 *", "overlap": "allow"}
    schedule(node, "moved", "Cart/before/count", **fields)
    for run in range(3):
        assert http(f"{node.admin}/schedules/moved/run-now", b"")[0] < 300
        wait_for_rows(node, "target = 'Cart/before/count'", run + 1)
    schedule(node, "moved", "Cart/after/count", "PUT", **fields)
    auth(page, node, "schedules/moved")
    see(page, "3 started")
    expect(page.locator("tbody tr")).to_have_count(3)
    schedule(node, "moved", "Greeter/greet", "PUT", **fields)
    page.reload()
    see(page, "You see 1 of 3 runs")


def test_a_page_of_schedules_is_not_all(page: Page, node: NodeProcess) -> None:
    """Goal: its heading does not claim so."""
    for number in range(101):
        schedule(node, f"z-{number:03}", "Greeter/greet", body="a", cron="0 12 29 2 *")
    auth(page, node, "schedules?from=z")
    see(page, "100 schedules on this page")
    page.get_by_role("link", name="Next page").click()
    see(page, "1 schedule on this page")


def test_a_view_that_cannot_load(page: Page, node: NodeProcess) -> None:
    """Goal: it shows its error, and no "Loading…"."""
    page.route("**/query", lambda route: route.fulfill(status=503, json={"message": "no majority"}))
    auth(page, node, "flow")
    expect(page.get_by_role("alert")).to_contain_text("no majority")
    expect(page.get_by_text("Loading…")).to_be_hidden()


def test_the_overview_shows_no_old_figures_as_new(page: Page, node: NodeProcess) -> None:
    """Goal: after another view, a failed load, or a pause such as that of a hidden tab."""
    call(node, "Greeter/greet", "Ada")
    running, age = page.locator(".tile strong").first, page.get_by_text(re.compile("you see is"))
    auth(page, node, "")
    expect(running).not_to_have_text("–")
    page.route("**/api/activity", lambda route: route.fulfill(status=503, json={"message": "no"}))
    expect(age).to_be_visible()
    page.unroute_all()
    expect(age).to_be_hidden()

    held: list[Route] = []
    with page.expect_request("**/api/activity"):
        page.route("**/api/activity", lambda route: held.append(route))
    page.clock.set_system_time(time.time() + 600)
    expect(age).to_contain_text("10 min old")
    auth(page, node, "cluster")
    see(page, "Roles, disks and links")
    auth(page, node, "")
    expect(running).to_have_text("–")
    page.unroute_all()
    expect(running).not_to_have_text("–")
