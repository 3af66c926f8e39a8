"""Removing a deployment, in a real browser against a real node."""

from __future__ import annotations

import asyncio
import json
import threading

import pytest
import restate
from playwright.sync_api import expect

from tests.process.node_processes import http
from tests.process.sdk_services import serve_here
from tests.web_ui.shop import WITHIN_S, cluster, register, send, wait_for_rows
from tests.web_ui.steps import auth, confirm, press, see

pytestmark = [pytest.mark.process, pytest.mark.slow]


def test_a_deployment_that_came_into_use_is_not_removed(page, node):
    """Goal: the dialog acts only on what it has shown. How: a call begins while it is open."""
    auth(page, node, "services")
    press(page, "Remove…")
    see(page, "No unfinished invocation uses it.")
    send(node, "Greeter/linger")
    wait_for_rows(node, "pinned_deployment_id is not null")
    press(page.get_by_role("dialog"), "Remove")
    see(page, "Nothing was removed")
    press(page, "Close")
    press(page, "Remove…")
    see(page, "1 unfinished invocation cannot continue without it.")
    confirm(page, "Remove")
    assert json.loads(http(f"{node.admin}/deployments")[1]) == {"deployments": []}


def test_calls_that_are_not_pinned_need_a_deployment(page, tmp_path):
    """Goal: dialog, list and `restatectl` agree. How: a delayed call, and a handler without a step
    that runs on a deployment which is then replaced.
    """
    slow, has_begun, may_end = restate.Service("Slow"), threading.Event(), threading.Event()

    @slow.handler()
    async def work(ctx: restate.Context) -> None:
        has_begun.set()
        await asyncio.to_thread(may_end.wait, WITHIN_S)

    with cluster(tmp_path, 1) as [node]:
        old = register(node, serve_here(slow))
        send(node, "Slow/work")
        assert has_begun.wait(WITHIN_S)
        new = register(node, serve_here(slow))
        send(node, "Slow/work?delay=1h")
        auth(page, node, "services")
        for address, calls in ((old, "1 unfinished invocation"), (new, "2 unfinished invocations")):
            press(page.get_by_role("row", name=address), "Remove…")
            see(page, f"{calls} would run on it")
            press(page, "Close")
            page.get_by_role("row", name=address).locator("[data-title=Open] a").click()
            expect(page.locator("tbody a")).to_have_text(["Slow/work"] * int(calls[0]))
            page.go_back()
        uses = node.ctl_json("deployments", "list")["deployments"]
        assert [(use["waiting"], use["removable"]) for use in uses] == [(1, False), (2, False)]
        may_end.set()
