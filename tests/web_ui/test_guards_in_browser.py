"""No action runs twice, and nothing typed is lost, in a real browser against a real node."""

from __future__ import annotations

import pytest
import restate
from playwright.sync_api import Page, expect

from tests.process.node_processes import NodeProcess
from tests.process.sdk_services import serve_here
from tests.web_ui.shop import PEAR, call, limit, register, rows, schedule, send, wait_for_rows
from tests.web_ui.steps import answering, auth, confirm, lost_answers, press, see

pytestmark = [pytest.mark.process, pytest.mark.medium]

# Chromium takes the time of an event from the test, so a slow machine cannot stretch a pause.
ENTER = {"key": "Enter", "code": "Enter", "windowsVirtualKeyCode": 13, "text": "\r"}


def press_enter(page: Page, at_s: float, *, is_held: bool = False) -> None:
    event = ENTER | {"timestamp": page.evaluate("performance.timeOrigin") / 1000 + at_s}
    browser = page.context.new_cdp_session(page)
    browser.send("Input.dispatchKeyEvent", event | {"type": "keyDown", "autoRepeat": is_held})
    browser.send("Input.dispatchKeyEvent", event | {"type": "keyUp"})


@pytest.mark.parametrize("focus", ["input[placeholder='A random one']", "button.primary"])
def test_enter_twice_makes_one_call(page: Page, node: NodeProcess, focus: str) -> None:
    """Goal: in a field and on the button, also if the key is held. A later press calls again."""
    sends: list[str] = []
    page.on("request", lambda request: "api/send" in request.url and sends.append(request.url))
    auth(page, node, "services/Greeter?handler=greet")
    page.locator(focus).focus()
    press_enter(page, 1)
    see(page, "This invocation succeeded")
    press_enter(page, 1.15)
    press_enter(page, 2, is_held=True)
    page.wait_for_event("response")
    assert len(sends) == 1
    with page.expect_request("**/api/send?*"):
        press_enter(page, 3)


def test_a_lost_answer_makes_no_second_retry(page: Page, node: NodeProcess) -> None:
    """Goal: although the invocation has failed again by then."""
    carrier = restate.Service("Carrier")

    async def refuse() -> None:
        raise restate.TerminalError("no truck")

    @carrier.handler()
    async def ship(ctx: restate.Context) -> None:
        await ctx.run_typed("book", refuse)

    register(node, serve_here(carrier))
    sent = send(node, "Carrier/ship")
    [failed] = wait_for_rows(node, f"id = '{sent}' and status = 'completed'")
    auth(page, node, f"invocations/{sent}")
    press(page, "Retry…")
    with lost_answers(page, "**/batches/apply"):
        press(page.get_by_role("dialog"), "Retry")
        see(page, "The change may have happened")
    [again] = wait_for_rows(node, f"id = '{sent}' and completed_at > '{failed['completed_at']}'")
    confirm(page, "Retry")
    wait_for_rows(node, f"id = '{sent}' and completed_at = '{again['completed_at']}'")


def test_a_rule_does_not_conflict_with_its_own_change(page: Page, node: NodeProcess) -> None:
    """Goal: creating, changing and deleting succeed when repeated. How: lose each first answer."""

    def repeat(verb: str, said: str) -> list[object]:
        with lost_answers(page, "**/limits/**"):
            press(page.get_by_role("dialog"), verb)
            see(page, "The change may have happened")
            expect(page.get_by_role("status")).to_be_empty()
        confirm(page, verb)
        expect(page.get_by_role("status")).to_have_text(said)
        found = rows(node, "select concurrency from sys_rules where pattern = 'telex'")
        return [rule["concurrency"] for rule in found]

    auth(page, node, "flow?name=telex")
    press(page, "New rule…")
    page.get_by_label("Pattern").fill("telex/")
    page.get_by_label("At a time").fill("1")
    assert repeat("Save", "Saved.") == [1]
    press(page, "Edit…")
    page.get_by_label("At a time").fill("2")
    page.get_by_label("Starts").fill("5")
    assert repeat("Save", "Saved.") == [2]
    see(page, "5 per second")  # The button deletes the version that its row shows.
    press(page, "Delete…")
    assert repeat("Delete", "Deleted.") == []


@pytest.mark.parametrize(
    ("view", "opener", "label"),
    [
        ("sql", None, "Query"),
        ("services/Greeter?handler=greet", None, "Input"),
        ("state?service=Cart&key=typed", "Edit", "New value of total"),
        ("schedule-form", None, "Name"),
        ("flow?name=typed", "Edit…", "Description"),
    ],
)
def test_each_way_out_asks_about_a_draft(
    page: Page, node: NodeProcess, view: str, opener: str | None, label: str
) -> None:
    """Goal: another view, a reload, and another node, as with "Continue at". How: refuse each."""
    call(node, "Cart/typed/add", PEAR)
    limit(node, "typed", concurrency=1)
    auth(page, node, view)
    if opener:
        press(page, opener)
    field = page.get_by_label(label)
    field.click()  # Without a click, a browser would leave without a question.
    field.fill("4711")
    elsewhere = f"http://other.localhost:{node.admin_port}/ui/"
    for way in ("location.hash = '#/cluster'", "location.reload()", f"location = '{elsewhere}'"):
        with answering(page, agrees=False):
            page.evaluate(f"setTimeout(() => {{ {way} }})")
        expect(page).to_have_url(f"{node.admin}/ui/#/{view}")
        expect(field).to_have_value("4711")
    with answering(page, agrees=True):
        auth(page, node, "cluster")
    see(page, "Nodes")


def test_a_declined_move_leaves_no_trace(page: Page, node: NodeProcess) -> None:
    """Goal: the filter still fits its keys, and Back and Forward lead where they did before."""
    call(node, "Cart/kept/add", PEAR)
    auth(page, node, "cluster")
    see(page, "Nodes")
    page.get_by_role("link", name="State", exact=True).click()
    press(page, "Edit")
    page.get_by_role("link", name="State", exact=True).click()
    page.get_by_label("New value of total").fill("4711")
    service, draft = page.get_by_label("Service", exact=True), page.url
    moves = [lambda: service.select_option("Cart")] * 2
    for move in (*moves, lambda: page.evaluate("history.back()")):
        with answering(page, agrees=False):
            move()
        page.wait_for_function("(address) => location.href === address", arg=draft)
        expect(service).to_have_value("")
    with answering(page, agrees=True):
        page.evaluate("history.back()")
    see(page, "Roles, disks and links")
    page.go_forward()
    expect(page.locator("h1")).to_have_text("State")


def test_a_folded_field_says_what_is_wrong(page: Page, node: NodeProcess) -> None:
    """Goal: Save does not seem to do nothing. How: an end with a date and no time."""
    schedule(node, "folded", "Greeter/greet", body="a", every="9h")
    auth(page, node, "schedule-form?name=folded")
    section, end = page.get_by_text("Start, end, jitter and scope"), page.get_by_label("End (")
    section.click()
    end.press_sequentially("01012030")
    section.click()
    press(page, "Save")
    expect(end).to_be_focused()
    expect(end).to_be_visible()


def test_escape_and_examples_ask_about_a_draft(page: Page, node: NodeProcess) -> None:
    """Goal: these replace a text without leaving the view."""
    auth(page, node, "sql")
    page.get_by_label("Query").fill("select 4711")
    with answering(page, agrees=False):
        press(page, "Longest queues")
    expect(page.get_by_label("Query")).to_have_value("select 4711")
    press(page, "Run")
    auth(page, node, "flow")
    press(page, "New rule…")
    page.keyboard.type("stripe")
    with answering(page, agrees=False):
        page.keyboard.press("Escape")
    expect(page.get_by_label("Pattern")).to_have_value("stripe")


def test_back_returns_to_the_input_of_a_call(page: Page, node: NodeProcess) -> None:
    """Goal: a call that was sent needs no question, and its form is as it was."""
    auth(page, node, "services/Cart?handler=count")
    page.get_by_label("Key", exact=True).fill("back")
    page.get_by_label("Input").fill("3")
    press(page, "Call")
    page.get_by_role("link", name="Open the invocation").click()
    see(page, "Timeline")
    page.go_back()
    expect(page.get_by_label("Key", exact=True)).to_have_value("back")
    expect(page.get_by_label("Input")).to_have_value("3")
    page.get_by_role("link", name="checkout").click()
    expect(page.get_by_label("Key", exact=True)).to_have_value("")
