"""A failed workflow continues from a step, in a real browser against a real node."""

from __future__ import annotations

import pytest
import restate
from playwright.sync_api import Page

from tests.page.shop import register, send
from tests.page.steps import MARKUP, confirm, press, see, visit
from tests.process.node_processes import NodeProcess
from tests.process.sdk_services import serve_here

pytestmark = pytest.mark.process


def test_a_workflow_continues_under_a_new_key(page: Page, node: NodeProcess) -> None:
    """Goal: a taken key is refused, a free one keeps the first step, and both show the link."""
    order, reserved = restate.Workflow("Order"), list[str]()

    @order.main()
    async def run(ctx: restate.WorkflowContext) -> None:
        async def charge() -> None:
            if ctx.key() == "first":
                raise restate.TerminalError(MARKUP)

        await ctx.run_typed("reserve", lambda: reserved.append(ctx.key()))
        await ctx.run_typed("charge", charge)

    register(node, serve_here(order))
    visit(page, node, f"invocations/{send(node, 'Order/first/run')}")
    see(page, "This invocation failed")
    page.get_by_role("button", name="charge").click()
    press(page, "Restart from this step…")
    page.get_by_label("New key").fill("first")
    press(page.get_by_role("dialog"), "Restart")
    see(page, "a workflow with the new key exists")
    page.get_by_label("New key").fill(MARKUP)
    confirm(page, "Restart")
    see(page, f"Order/{MARKUP}/run")
    see(page, "This invocation succeeded")
    assert set(reserved) == {"first"} and page.locator("main img").count() == 0
    page.locator("dt:text-is('Restart of') + dd a").click()
    page.locator("dt:text-is('Restarted as') + dd a").click()
    see(page, f"Order/{MARKUP}/run")
