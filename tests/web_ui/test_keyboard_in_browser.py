"""The main jobs without a mouse, in a real browser against a real node."""

from __future__ import annotations

import pytest
from playwright.sync_api import Locator, Page, expect

from tests.process.node_processes import NodeProcess
from tests.process.sdk_services import serve_here
from tests.web_ui import shop
from tests.web_ui.shop import PEAR, call, faults, send
from tests.web_ui.steps import see

pytestmark = [pytest.mark.process, pytest.mark.medium]

TABS_MAX = 80
FOCUS = (
    """(element) => element === document.activeElement && getComputedStyle(element).outlineStyle"""
)


def reach(control: Locator) -> None:
    """Press Tab until the control has the focus, which must be visible."""
    expect(control).to_be_enabled()
    for _ in range(TABS_MAX):
        if outline := control.evaluate(FOCUS):
            assert outline != "none"
            return
        control.page.keyboard.press("Tab")
    pytest.fail(f"Tab does not reach {control}")


def choose(page: Page, name: str) -> None:
    """Activate a link or a button, in the dialog if one is open."""
    within = page.locator("dialog[open], body:not(:has(dialog[open]))")
    link, button = (within.get_by_role(role, name=name, exact=True) for role in ("link", "button"))
    reach(link.or_(button).first)
    page.keyboard.press("Enter")


def write(page: Page, label: str, text: str) -> None:
    reach(page.get_by_label(label).first)
    page.keyboard.press("Control+a")
    page.keyboard.type(text)


@pytest.fixture(autouse=True)
def start(page: Page, node: NodeProcess) -> None:
    page.goto(node.admin)
    expect(page.locator("h1")).to_have_text("Overview")


def test_register_and_call(page: Page) -> None:
    """Goal: from an address to a result, and to the steps of its invocation."""
    choose(page, "Services")
    choose(page, "Register a deployment")
    write(page, "Address of the service", f"{serve_here(shop.greeter)}\n")
    choose(page, "Register")
    choose(page, "greet")
    write(page, "Input", '"Ada"')
    choose(page, "Call")
    see(page, "Hello Ada")
    choose(page, "Open the invocation")
    reach(page.get_by_role("button", name="output"))
    page.keyboard.press("Space")
    expect(page.locator(".timeline pre").first).to_have_text('"Hello Ada"')


def test_find_and_repair_failures(page: Page, node: NodeProcess) -> None:
    """Goal: search, open a row, act on it, go back, act on all, and answer a question."""
    faults["kim"] = "no such card"
    for _ in range(3):
        send(node, "Payment/charge", "kim")
    shop.wait_for_rows(node, "status = 'backing-off'", 3)
    page.keyboard.type("/no such card\n")
    see(page, "3 invocations")
    page.keyboard.type("jj\n")
    del faults["kim"]
    choose(page, "Attempt now…")
    choose(page, "Attempt now")
    see(page, "This invocation succeeded")
    page.keyboard.press("Escape")
    choose(page, "Kill…")
    choose(page, "Kill all")
    see(page, "Killed 2 of 2 invocations")

    failed = send(node, "Cart/kim/checkout")
    page.keyboard.type(f"/{failed}\n")
    see(page, "the cart is empty")
    choose(page, "Retry…")
    choose(page, "Start over, and run all its steps again")
    choose(page, "Restart")
    see(page, "This is the new run")


def test_edit_a_state_and_query_it(page: Page, node: NodeProcess) -> None:
    """Goal: the editor, its dialog and the console."""
    call(node, "Cart/keys/add", PEAR)
    choose(page, "State")
    write(page, "Key begins with", "keys\n")
    expect(page.locator(".menu strong")).to_have_text(["keys"])
    choose(page, "Edit")
    write(page, "New value of total", "41")
    choose(page, "Review…")
    choose(page, "Save 1 change")
    see(page, "Your change is saved")
    choose(page, "SQL")
    write(page, "Query", "select value_utf8 from state where key = 'total'")
    page.keyboard.press("Control+Enter")
    expect(page.locator(".result td")).to_have_text("41")


def test_create_a_rule_and_a_schedule(page: Page) -> None:
    """Goal: a form in a dialog, and one with lists to choose from."""
    choose(page, "Flow control")
    choose(page, "New rule…")
    write(page, "Pattern", "stripe")
    write(page, "At a time", "3\n")
    see(page, "Saved.")
    choose(page, "Schedules")
    choose(page, "New schedule")
    write(page, "Name", "leap")
    write(page, "Service", "Greeter")
    expect(page.get_by_label("Handler")).to_have_value("greet")
    write(page, "Minute, hour", "0 12 29 2 *\n")
    choose(page, "Run now…")
    choose(page, "Run now")
    see(page, "Succeeded")
