"""The check of new code, in a real browser against a real node."""

from __future__ import annotations

import json
from typing import Any

import pytest
from playwright.sync_api import Page, Route, expect

from tests.ports import free_ports
from tests.process.node_processes import NodeProcess, eventually
from tests.replay.orders import Shop
from tests.web_ui.shop import WITHIN_S, register, send
from tests.web_ui.steps import MARKUP, auth, card, press, see

pytestmark = [pytest.mark.process, pytest.mark.medium]


def check(page: Page, address: str) -> None:
    page.get_by_label("Address of the new code").fill(address)
    press(page, "Check")


@pytest.mark.slow
def test_the_check_names_what_would_break(page: Page, node: NodeProcess) -> None:
    """Goal: a deployment offers the check, which links to a misfit and runs no step. How: the
    same code, an address without a service, and code with another step.
    """
    old, new = Shop(), Shop("step added first")
    address = register(node, old.serve())
    order = send(node, "Order/1/run", "waits")
    eventually(lambda: "charge" in old.steps, WITHIN_S, "the order waits", [node])
    auth(page, node, "services")
    row = card(page, "Deployments").get_by_role("row", name=address)
    row.get_by_role("link", name="Check new code").click()
    see(page, f"Against the open invocations of {address}")
    check(page, address)
    see(page, "Checked: 1 fit, 0 do not.")
    check(page, f"127.0.0.1:{free_ports(1)[0]}")
    expect(page.get_by_role("alert")).to_contain_text("error when calling")
    check(page, new.serve())
    see(page, "step 1 is Run 'reserve', but the code issues Run 'screen'")
    see(page, "Checked: 0 fit, 1 do not.")
    card(page, "What does not fit").get_by_role("link").click()
    see(page, order)
    assert new.steps == []

    register(node, Shop("step added at the end").serve())
    auth(page, node, "services")
    expect(row.get_by_role("cell", name="1", exact=True)).to_be_visible()
    row.get_by_role("link", name="Move…").click()
    press(page, "Move")
    see(page, "Done: 1 moved, 0 do not fit.")


@pytest.mark.slow
def test_pages_add_up(page: Page, node: NodeProcess) -> None:
    """Goal: the view asks until the last page, and a failure stays text. How: two made pages."""
    misfit = {"cause": "raises", "now": "the code raises an error", "detail": MARKUP}
    silent = {"cause": "unanswered", "now": "the service gave no answer"}
    group = {"handler": "A/b", "subject": "open", "misfit": misfit, "count": 2, "ids": ["inv_1"]}
    skipped = {"handler": "A/c", "reason": "it uses explicit recovery", "count": 4}

    def answer(route: Route) -> None:
        asked: Any = route.request.post_data_json
        following = None if asked.get("after") == "second" else "second"
        body = {
            "fit": 3,
            "misfits": [group, group | {"misfit": silent}],
            "skipped": [skipped],
            "next": following,
        }
        route.fulfill(content_type="application/json", body=json.dumps(body))

    page.route("**/deployments/check", answer)
    auth(page, node, "check")
    check(page, node.admin)
    see(page, "Checked: 6 fit, 4 do not, 4 not proven.")
    see(page, "A/c: skipped 8 invocations")
    expect(card(page, "What does not fit, or is not proven")).to_contain_text(MARKUP)
    assert page.locator("main img").count() == 0
