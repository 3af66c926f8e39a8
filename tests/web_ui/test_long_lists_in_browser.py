"""What a view cuts off still counts, and the user can reach it. In a real browser."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta

import pytest
import restate
from playwright.sync_api import Page, expect

from tests.process.node_processes import NodeProcess
from tests.process.sdk_services import serve_here
from tests.web_ui.shop import charge, faults, register, send, wait_for_rows
from tests.web_ui.steps import MARKUP, auth, card, press, see

pytestmark = [pytest.mark.process, pytest.mark.medium]

mill, flock = restate.Service("Mill"), restate.Service("Flock")
barn = restate.VirtualObject("Barn")


@mill.handler()
async def grind(ctx: restate.Context, error: str) -> None:
    if error:
        raise restate.TerminalError(error)


@mill.handler(inactivity_timeout=timedelta(hours=1))
async def rest(ctx: restate.Context) -> None:
    await ctx.sleep(timedelta(minutes=30))


@flock.handler()
async def peck(ctx: restate.Context, error: str) -> None:
    await grind(ctx, error)


@barn.handler()
async def feed(ctx: restate.ObjectContext, errors: list[str]) -> None:
    """Its calls are followed by 500 entries."""
    payment = ctx.service_call(charge, ctx.key())
    await restate.gather(*(ctx.service_call(peck, error) for error in errors))
    for number in range(500):
        ctx.set("grains", number)
    await payment


@pytest.fixture(scope="module")
def node(node: NodeProcess) -> NodeProcess:
    """Mill has 2 open calls, 1 killed one, 12 that fail in 11 ways, and 50 newer successes."""
    register(node, serve_here(mill, flock, barn))
    killed, *_ = (send(node, "Mill/rest") for _ in range(3))
    node.ctl_json("invocations", "kill", killed)
    with ThreadPoolExecutor(4) as callers:
        for errors in ([f"stone {number % 11}" for number in range(12)], [""] * 50):
            list(callers.map(lambda error: send(node, "Mill/grind", error), errors))
    wait_for_rows(node, "status = 'completed'", 63)
    return node


def test_buttons_and_numbers_come_from_all_that_match(page: Page, node: NodeProcess) -> None:
    """Goal: although all visible rows have succeeded, and also with a filter that has no index."""
    buttons, chips = page.locator(".toolbar button"), page.locator(".choice button:has(b)")
    for filters in ("text=mill", "service=Mill"):
        auth(page, node, f"invocations?{filters}")
        expect(page.locator("tbody .badge")).to_have_text(["✓Succeeded"] * 50)
        expect(buttons).to_have_text(["Pause…", "Cancel…", "Kill…", "Retry…", "Restart…", "Purge…"])
    endings = ["Failed12", "Killed or cancelled1", "Succeeded50", "Completed63"]
    expect(chips).to_have_text(["All65", "Unfinished2", "Running2", *endings])
    press(page, "Kill…")
    see(page, "This changes 2 invocations")
    press(page, "Close")
    press(page, "Succeeded 50")
    expect(buttons).to_have_text(["Restart…", "Purge…"])


def test_the_overview_leads_to_each_kind_of_failure(page: Page, node: NodeProcess) -> None:
    """Goal: also to those behind the worst eight."""
    auth(page, node, "")
    kinds = card(page, "Needs attention").get_by_role("row", name="Mill/grind")
    expect(kinds).to_have_count(8)
    press(page, "Show more")
    expect(kinds).to_have_count(11)


def test_a_long_timeline_hides_no_failure(page: Page, node: NodeProcess) -> None:
    """Goal: each earlier call that fails or has failed has a link, or is in the linked query."""
    faults["hen"] = "no credit"
    errors = ["", MARKUP, *(f"husk {number}" for number in range(20))]
    auth(page, node, f"invocations/{(feeding := send(node, 'Barn/hen/feed', errors))}")
    expect(page.locator(".timeline .notice.warn li")).to_contain_text(["no credit"])
    failures = page.locator(".timeline .notice.bad li")
    expect(failures).to_have_count(20)
    expect(failures.first).to_have_text(f"Flock/peck: {MARKUP}")
    failures.last.get_by_role("link").click()
    expect(card(page, "Failure")).to_contain_text("husk 18")
    auth(page, node, f"invocations/{feeding}")
    page.get_by_role("link", name="Query all of them").click()
    press(page, "Run")
    see(page, "21 rows in")
