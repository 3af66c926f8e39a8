"""The page of a node that requires tokens."""

from __future__ import annotations

import re
import signal
from collections.abc import Iterator

import pytest
from playwright.sync_api import Page, expect

from restate_node.types.cluster.access import TokenEntry
from tests.access.guarded_node import (
    ENTRIES,
    entry,
    logged,
    running,
    token,
    wait_for_line,
    write_tokens,
)
from tests.process.node_processes import NodeProcess
from tests.web_ui.browser import PHONE
from tests.web_ui.shop import register, send
from tests.web_ui.steps import answering, auth, check_views, confirm, press, run_query, see

pytestmark = [pytest.mark.process, pytest.mark.medium]

LONG = "a.very.long.name.of.a.user@subdivision.example.com"
IS_NAME_WHOLE = "((s) => s.scrollWidth <= s.clientWidth)(document.querySelector('.brand span'))"
KNOWN = (*ENTRIES, entry(LONG, "read", "invoke", services=("Payment",)))


def reload(node: NodeProcess, *entries: TokenEntry) -> None:
    count = len(logged(node, "configuration reloaded"))
    node.tables = [write_tokens(node.directory, entries), 'ingress.auth-mode = "off"']
    node.write_config()
    node.running.send_signal(signal.SIGHUP)
    wait_for_line(node, "configuration reloaded", count=count + 1)


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[NodeProcess]:
    with running(tmp_path_factory.mktemp("login")) as started:
        register(started)
        reload(started, *KNOWN)
        yield started


def log_in(page: Page, name: str) -> None:
    page.get_by_label("Token").fill(token(name))
    press(page, "Log in")


def test_an_operator(page: Page, node: NodeProcess) -> None:
    """Goal: the page asks, says why a token does not do, hides it from scripts, and names who has
    acted. How: log in at the address of an invocation, kill it, and log out.
    """
    auth(page, node, f"invocations/{send(node, 'Greeter/linger')}")
    for name, said in (("wrong", "not known"), ("invoke", "the role read"), ("expired", "expired")):
        log_in(page, name)
        expect(page.get_by_role("alert")).to_contain_text(said)
    log_in(page, "operate")
    expect(page.locator(".user")).to_have_text("operate")
    flags = [(cookie.get("httpOnly"), cookie.get("sameSite")) for cookie in page.context.cookies()]
    assert flags == [(True, "Strict")] * 2
    assert "rst_" not in page.evaluate("document.cookie + JSON.stringify(localStorage)")
    press(page, "Kill…")
    confirm(page, "Kill")
    see(page, "was killed by operate")
    wait_for_line(node, "audit who=operate", "kill", "via=page")
    assert not logged(node, "rst_")
    auth(page, node, "services")
    see(page, "Greeter")
    expect(page.get_by_role("link", name="Register a deployment")).to_have_count(0)
    press(page, "Log out")
    expect(page.get_by_label("Token")).to_be_visible()
    assert page.context.cookies() == []


@pytest.mark.slow
def test_a_reader(page: Page, node: NodeProcess) -> None:
    """Goal: it sees all, and is offered only what it may. How: it may also call one service."""
    lingering = send(node, "Greeter/linger")
    auth(page, node, "")
    log_in(page, LONG)
    check_views(page, node, {f"invocations/{lingering}": "Timeline"})
    expect(page.get_by_role("button", name="Kill")).to_have_count(0)
    auth(page, node, "services/Greeter")
    expect(page.get_by_role("button", name="Call", exact=True)).to_be_disabled()
    see(page, "Authorization: Bearer $RESTATE_AUTH_TOKEN")
    auth(page, node, "services/Payment")
    press(page, "Call")
    wait_for_line(node, f"audit who={LONG}", "what=send", "result=ok")


@pytest.mark.slow
def test_a_token_expires(page: Page, node: NodeProcess) -> None:
    """Goal: the page keeps what was typed for the same user. How: let it expire while editing."""
    reload(node, *KNOWN, entry("brief", "read"))
    auth(page, node, "sql")
    log_in(page, "brief")
    page.locator("textarea").fill("select 4711")
    reload(node, *KNOWN, entry("brief", "read", expires_at_ms=1000))
    see(page, "the token of brief has expired")
    reload(node, *KNOWN, entry("brief", "read"))
    expect(page.locator("textarea")).to_have_value("select 4711")


def test_the_next_user_sees_nothing_of_the_last(page: Page, node: NodeProcess) -> None:
    """Goal: no history, draft, dialog or address stays. How: one token expires, one logs out."""

    def leave_traces() -> None:
        page.get_by_role("link", name="SQL").click()
        run_query(page, "select 'a secret' as s")
        see(page, "History")

    def check_clean(user: str) -> None:
        log_in(page, user)
        expect(page.locator(".user")).to_have_text(user)
        see(page, "Overview")
        expect(page.get_by_role("dialog")).to_have_count(0)
        page.get_by_role("link", name="SQL").click()
        see(page, "sys_inbox")
        kept = page.evaluate("JSON.stringify(localStorage)")
        assert "secret" not in page.content() + page.url + kept

    reload(node, *KNOWN, entry("brief", "read"))
    auth(page, node, "")
    expect(page.get_by_label("Token")).to_be_focused()
    log_in(page, "brief")
    leave_traces()
    press(page, "Keyboard shortcuts")
    reload(node, *KNOWN)
    see(page, "the token is not known")
    check_clean(LONG)
    box = page.locator("header.top").bounding_box()
    assert box is not None and box["height"] < 70, "the header has one line"
    assert page.evaluate(IS_NAME_WHOLE)
    page.set_viewport_size(PHONE)
    assert page.evaluate(IS_NAME_WHOLE)
    leave_traces()
    press(page, "Log out")
    check_clean("read")


def test_back_shows_no_query_of_the_last_user(page: Page, node: NodeProcess) -> None:
    """Goal: neither before nor after the next login. A logout asks about a draft first."""
    auth(page, node, "sql")
    log_in(page, "read")
    for view in ("Services", "SQL", "Cluster", "SQL"):
        if view != "SQL":
            run_query(page, "select 'a secret' as s")
            expect(page).to_have_url(re.compile("secret"))
        page.get_by_role("link", name=view, exact=True).click()
    page.get_by_label("Query").fill("select 'unsent'")
    with answering(page, agrees=False):
        press(page, "Log out")
    with answering(page, agrees=True):
        press(page, "Log out")
    expect(page.get_by_label("Token")).to_be_visible()
    for user in (None, "operate"):
        if user:
            log_in(page, user)
            see(page, "Overview")
        for _ in range(2):
            page.go_back()
            expect(page).to_have_url(f"{node.admin}/ui/")
    see(page, "Overview")
    assert "secret" not in page.content()


def test_a_logout_clears_the_title_and_address_of_other_tabs(page: Page, node: NodeProcess) -> None:
    """Goal: also of a hidden tab. The same user finds the view again after a login."""
    auth(page, node, "schedules/payroll")
    log_in(page, "read")
    expect(page).to_have_title(re.compile("payroll"))
    page.evaluate("Object.defineProperty(document, 'hidden', {value: true, configurable: true})")
    with page.context.new_page() as other:
        auth(other, node, "cluster")
        press(other, "Log out")
        expect(other.get_by_label("Token")).to_be_visible()
    expect(page).to_have_title(re.compile("^Log in"))
    expect(page).to_have_url(f"{node.admin}/ui/")
    page.evaluate("delete document.hidden")
    log_in(page, "read")
    expect(page).to_have_title(re.compile("payroll"))
    expect(page).to_have_url(f"{node.admin}/ui/#/schedules/payroll")
