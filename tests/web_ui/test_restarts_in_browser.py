"""A failed workflow is retried or restarted, in a real browser against a real node."""

from __future__ import annotations

import pytest
import restate
from playwright.sync_api import Page, expect

from tests.process.node_processes import NodeProcess
from tests.process.sdk_services import serve_here
from tests.process.test_retry_commands import Pipeline
from tests.web_ui.shop import register, send
from tests.web_ui.steps import MARKUP, auth, confirm, press, see

pytestmark = pytest.mark.process


@pytest.mark.slow
def test_a_workflow_starts_over_under_a_new_key(page: Page, node: NodeProcess) -> None:
    """Goal: the former workflow stays, and both show the link."""
    order = restate.Workflow("Order")

    @order.main()
    async def run(ctx: restate.WorkflowContext) -> None:
        if ctx.key() == "first":
            raise restate.TerminalError(MARKUP)

    register(node, serve_here(order))
    auth(page, node, f"invocations/{send(node, 'Order/first/run')}")
    see(page, "This invocation failed")
    press(page, "Restart…")
    see(page, "A new run replaces each failed workflow")
    page.get_by_label("New key").fill(MARKUP)
    confirm(page, "Restart")
    see(page, f"Order/{MARKUP}/run")
    see(page, "This invocation succeeded")
    assert page.locator("main img").count() == 0
    page.locator("dt:text-is('Restart of') + dd a").click()
    page.locator("dt:text-is('Restarted as') + dd a").click()
    see(page, f"Order/{MARKUP}/run")


@pytest.mark.slow
def test_all_failures_of_a_filter_are_restarted(page: Page, node: NodeProcess) -> None:
    """Goal: no success and no callee runs again, and workflows get other keys."""
    invoice = restate.Workflow("Invoice", metadata={"on-failure": ""})
    outage, charged = [True], list[str]()

    @invoice.handler()
    async def take(ctx: restate.WorkflowSharedContext, customer: str) -> None:
        if outage and customer == "unlucky":
            raise restate.TerminalError("the bank declined")
        await ctx.run_typed("charge", lambda: charged.append(customer))

    @invoice.main()
    async def collect(ctx: restate.WorkflowContext, customer: str) -> None:
        await ctx.workflow_call(take, "bank", customer)

    register(node, serve_here(invoice))
    for customer in ("unlucky", "lucky"):
        send(node, f"Invoice/{customer}/collect", customer)
    auth(page, node, "invocations?service=Invoice")
    expect(page.get_by_text("the bank declined")).to_have_count(2)
    outage.clear()
    press(page, "Restart…")
    see(page, "This changes 1 invocation:")
    see(page, "1 more is left to the restart of a caller")
    page.get_by_label("New key").fill("{key}-b")
    confirm(page, "Restart all")
    see(page, "Restarted 1 of 1 invocation.")
    see(page, "Invoice/unlucky-b/collect")
    expect(page.locator("tbody .badge.good")).to_have_count(4)
    assert sorted(charged) == ["lucky", "unlucky"]
    press(page, "Restart…")
    expect(page.get_by_role("button", name="Restart all")).to_be_disabled()
    press(page, "Close")
    auth(page, node, "services/Invoice")
    see(page, "Hook for failures")


@pytest.mark.slow
def test_a_retry_shows_its_plan_first(page: Page, node: NodeProcess) -> None:
    """Goal: one run and all of a filter are retried, and a question has its commands."""
    pipeline = Pipeline(4)
    register(node, pipeline.uri)
    first, _ = (send(node, f"Document/{key}/run") for key in "ab")
    auth(page, node, "invocations?scope=model&limit_key=acme&status=failed")
    expect(page.get_by_text("refused 4")).to_have_count(2)
    pipeline.refused = {0}
    third = send(node, "Document/c/run")
    auth(page, node, f"invocations/{third}")
    press(page, "Retry…")
    page.get_by_text("As commands").click()
    see(page, f"restatectl invocations retry {third} --keep Model/process")
    question = page.locator(".question")
    expect(question).not_to_contain_text("`")
    question.get_by_role("button", name="Copy").first.click()
    see(page, "Copied.")
    expect(page.get_by_role("button", name="Retry", exact=True)).to_be_disabled()
    press(page, "Close")
    auth(page, node, f"invocations/{first}")
    press(page, "Retry…")
    see(page, "To run again: 1 failed call, and 1 failed step")
    confirm(page, "Retry")
    see(page, "This invocation succeeded")
    auth(page, node, "invocations?service=Document")
    press(page, "Retry…")
    see(page, "Did that undo earlier work?")
    press(page, "Retry all")
    see(page, "Retried 1 of 2 invocations.")
    expect(page.get_by_role("button", name="Retry all")).to_be_disabled()
    press(page, "Close")
    expect(page.locator("tbody .badge.good")).to_have_count(2)
    assert (pipeline.paid[3], pipeline.paid[4]) == (3, 5)
