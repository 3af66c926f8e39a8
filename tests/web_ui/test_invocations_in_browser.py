"""What the page shows of invocations without a click, in a real browser against a real node."""

from __future__ import annotations

import subprocess
from urllib.parse import quote

import pytest
from playwright.sync_api import Page, expect

from tests.process.node_processes import NodeProcess
from tests.web_ui import barcodes
from tests.web_ui.shop import PEAR, call, failing_checkout, faults, send
from tests.web_ui.steps import MARKUP, auth, card, check_views, confirm, press, see

pytestmark = [pytest.mark.process, pytest.mark.slow]


def test_values_show_without_a_click(page: Page, node: NodeProcess) -> None:
    """Goal: input, output and the start of each step's value, also of a large or hostile one."""
    auth(page, node, f"invocations/{send(node, 'Cart/ida/add', PEAR)}")
    expect(card(page, "Input").locator("pre")).to_contain_text('"name": "pear"')
    expect(card(page, "Output").locator("pre")).to_have_text("1")
    expect(page.get_by_role("button", name="set items")).to_contain_text('{"pear": 2}')
    large = send(node, "Greeter/greet", MARKUP + "é" * 400_000)
    check_views(page, node, {f"invocations/{large}": f'"Hello {MARKUP}'})
    expect(card(page, "Input")).to_contain_text("The first 4 KiB of 2.3 MiB")


def test_a_failing_call_stands_out_and_a_kill_is_no_failure(page: Page, node: NodeProcess) -> None:
    """Goal: the row of a call has its callee's failure; a killed one is counted apart."""
    checkout = failing_checkout(node, "jo", "card expired")
    auth(page, node, f"invocations/{checkout}")
    expect(page.locator(".row.warn")).to_contain_text("Payment/chargeValueError('card expired')")
    expect(page.locator(".index")).to_have_text(["0", "1", "2", "3", "4"])
    auth(page, node, "invocations")
    expect(page.get_by_role("button", name="Retrying")).to_have_text("Retrying1")
    auth(page, node, f"invocations/{checkout}")
    press(page, "Kill…")
    confirm(page, "Kill")
    expect(page.locator("h1")).to_contain_text("Killed")
    auth(page, node, f"invocations/{send(node, 'Greeter/linger')}")
    see(page, "sleeps")
    press(page, "Cancel…")
    confirm(page, "Cancel invocation")
    expect(page.locator("h1")).to_contain_text("Cancelled")
    auth(page, node, "")
    page.get_by_role("link", name="3 killed or cancelled").click()
    see(page, "3 invocations")
    send(node, "Cart/kim/checkout")
    press(page, "Failed")
    expect(page.locator("tbody tr")).to_contain_text(["the cart is empty"])
    expect(page.locator("tbody tr")).to_have_count(1)


def test_of_two_calls_the_failing_one_is_named(page: Page, node: NodeProcess) -> None:
    """Goal: the sentence does not stop at the first call, and only the second row is amber."""
    faults["max"] = "no credit"
    auth(page, node, f"invocations/{send(node, 'Greeter/tip', 'max')}")
    see(page, "waits for 1 other step and Payment/charge, which has failed once")
    expect(page.locator(".row.warn .subject")).to_have_text(["Payment/charge"])


def test_a_long_journal_keeps_its_input_and_numbers(page: Page, node: NodeProcess) -> None:
    """Goal: of 602 entries the last 500 are shown, each with its own number and value."""
    auth(page, node, f"invocations/{send(node, 'Cart/ned/count', 600)}")
    see(page, "Show earlier entries (102)")
    expect(card(page, "Input").locator("pre")).to_have_text("600")
    expect(page.locator(".step").first).to_have_text("102setcounted102")


def test_the_list_has_a_time_range(page: Page, node: NodeProcess) -> None:
    """Goal: filters apply without a button, and both kinds of range are part of the address."""
    call(node, "Cart/lea/add", PEAR)
    auth(page, node, "invocations")
    page.get_by_label("Key", exact=True).fill("lea")
    page.get_by_label("Created").select_option("Last hour")
    expect(page).to_have_url(f"{node.admin}/ui/#/invocations?key=lea&created=1h")
    expect(card(page, "1 invocation")).to_contain_text("Cart/lea/add")
    page.get_by_label("Created").select_option("between")
    page.get_by_label("Until").fill("2020-01-01T10:00")
    see(page, "No invocation matches")
    page.reload()
    expect(page.get_by_label("Until")).to_have_value("2020-01-01T10:00")
    page.get_by_label("Until").fill("2999-01-01T10:00")
    see(page, "Cart/lea/add")
    page.get_by_label("From").fill("2998-01-01T10:00")
    see(page, "No invocation matches")
    check_views(page, node, {f"invocations?created={quote(MARKUP)}": "is no time range"})


def test_a_service_translates_its_own_format(page: Page, node: NodeProcess) -> None:
    """Goal: users write and read JSON, and see the bytes if the service cannot translate them."""
    barcodes.register(node)
    auth(page, node, "services/Barcodes")
    page.get_by_label("Input").fill("[1, 2, 200]")
    press(page, "Call")
    expect(page.locator(".payload pre")).to_have_text("[ 200, 2, 1 ]")
    command = page.locator(".snippet pre").inner_text()
    assert subprocess.check_output(command, shell=True) == bytes([200, 2, 1])
    page.get_by_role("link", name="Open the invocation").click()
    expect(card(page, "Input")).to_contain_text("[ 1, 2, 200 ]3 B, decoded by the service")
    page.route("**/serdes/**", lambda route: route.fulfill(status=500, json={"message": MARKUP}))
    page.reload()
    expect(card(page, "Output")).to_contain_text(f"c8 02 01As stored, because {MARKUP}")


def test_internal_steps_are_folded(page: Page, node: NodeProcess) -> None:
    """Goal: bookkeeping does not fill the timeline. How: metadata with names and a prefix."""
    auth(page, node, f"invocations/{send(node, 'Cart/ola/tidy')}")
    expect(page.locator(".step .verb")).to_have_text(["input", "run", "output"])
    press(page, "Show 2 internal steps")
    expect(page.locator(".step .subject")).to_contain_text(["sync", "db/head", "sweep"])


def test_a_mismatch_shows_its_differences(page: Page, node: NodeProcess) -> None:
    """Goal: not the SDK's preamble. How: the line that all views take from a failure."""
    auth(page, node, "")
    text = "[570 Journal mismatch] Found.\nTypical.\n- Difference:\n   name: reserve != screen"
    module = "await import(new URL('format.js', document.scripts[0].src))"
    line = page.evaluate(f"async (text) => ({module}).firstLine(text)", text)
    assert line == "[570 Journal mismatch] Difference: name: reserve != screen"


def test_failures_are_counted_for_each_step(page: Page, node: NodeProcess) -> None:
    """Goal: sentence and timeline. How: three failures in one step, and two in the next."""
    auth(page, node, f"invocations/{send(node, 'Payment/refund')}")
    see(page, "has failed 2 times in the step pay back")
    failures = page.locator(".row").filter(has_text="attempt failed")
    expect(failures).to_contain_text(["3 in a row", "2 in a row"])
