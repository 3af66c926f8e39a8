"""What users do with the page, in a real browser against real nodes."""

from __future__ import annotations

import json
import subprocess
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from urllib.parse import quote
from urllib.request import Request, urlopen

import pytest
import restate
from playwright.sync_api import Page, Route, expect

from tests.process.node_processes import NodeProcess, eventually, http
from tests.process.sdk_services import serve_here
from tests.web_ui.shop import (
    JSON,
    PEAR,
    WITHIN_S,
    call,
    cluster,
    failing_checkout,
    faults,
    greeter,
    limit,
    register,
    send,
)
from tests.web_ui.steps import MARKUP, auth, card, check_views, confirm, press, see

pytestmark = [pytest.mark.process, pytest.mark.medium]


def test_first_steps(page: Page, tmp_path: Path) -> None:
    """Goal: a newcomer gets from an empty node to a result, and the curl command works too."""
    with cluster(tmp_path, 1) as [node]:
        page.goto(node.admin)
        page.get_by_label("Address of the service").fill(serve_here(greeter))
        press(page, "Check")
        see(page, "Found 1 service")
        assert json.loads(http(f"{node.admin}/services")[1]) == {"services": []}
        press(page, "Register")
        page.get_by_label("Input").fill("7")
        see(page, "input must be of type string")
        expect(page.get_by_role("button", name="Call")).to_be_disabled()
        page.get_by_label("Input").fill('"O\'Hara"')
        press(page, "Call")
        see(page, "Hello O'Hara")
        command = page.locator(".snippet pre").inner_text()
        assert subprocess.check_output(command, shell=True) == b'"Hello O\'Hara"'
        page.get_by_label("Delay").fill("1h 30m")
        press(page, "Call")
        see(page, "starts in 1.5 h")


@pytest.mark.slow
def test_changed_code_at_a_known_address(page: Page, node: NodeProcess) -> None:
    """Goal: the page says that nothing has changed, and what differs. How: add a handler."""
    growing = restate.Service("Growing")

    async def handler(ctx: restate.Context) -> None:
        """Does nothing."""

    growing.handler("old")(handler)
    address = register(node, serve_here(growing))
    growing.handler("wave")(handler)
    auth(page, node, "register")
    page.get_by_label("Address of the service").fill(address)
    press(page, "Check")
    see(page, "This address is registered already. Nothing changes until you overwrite it.")
    see(page, "What differs: handler Growing/wave is new.")


@pytest.mark.slow
def test_a_failure_is_found_and_resumed(page: Page, node: NodeProcess) -> None:
    """Goal: the overview leads to the cause, and the invocation ends on a fixed deployment."""
    failing_checkout(node, "anna", "no such column")
    auth(page, node, "")
    page.get_by_role("row").filter(has_text="no such column").get_by_role("link").click()
    see(page, "has failed once in the step debit card: ValueError")
    press(page, "Attempt now…")
    see(page, "It runs at http://")
    confirm(page, "Attempt now")
    see(page, "is paused after a failure")
    del faults["anna"]
    address = register(node)
    see(page, "newer deployment")
    press(page, "Resume…")
    page.get_by_label("Deployment").select_option("latest")
    confirm(page, "Resume")
    see(page, "This invocation succeeded")
    see(page, address)
    page.get_by_role("button", name="output").click()
    see(page, "receipt for anna")
    press(page, "Restart…")
    confirm(page, "Restart")
    see(page, "Restart of")
    see(page, "This invocation succeeded")


@pytest.mark.slow
def test_a_fix_reaches_all_that_retry(page: Page, node: NodeProcess) -> None:
    """Goal: after a registration the page leads to those that retry, and moves them to the fix."""
    faults["gus"] = "wrong currency"
    sent = send(node, "Payment/charge", "gus")
    auth(page, node, "services")
    page.get_by_role("link", name="retrying invocation").click()
    see(page, faults["gus"])
    del faults["gus"]
    address = register(node)
    press(page, "Attempt now…")
    page.get_by_label("Move them").check()
    see(page, "A step that runs now is interrupted")
    confirm(page, "Attempt all now")
    auth(page, node, f"invocations/{sent}")
    see(page, "This invocation succeeded")
    see(page, address)


@pytest.mark.slow
def test_a_call_with_a_scope_shows_as_retrying(page: Page, node: NodeProcess) -> None:
    """Goal: although it waits as `ready`. How: from the overview to the filter, and to its page."""
    faults["ida"] = "over quota"
    sent = call(node, "restate/scope/partner/send/Payment/charge", "ida")["invocationId"]
    auth(page, node, "")
    expect(page.get_by_role("row").filter(has_text="over quota")).to_contain_text("Retrying")
    auth(page, node, "invocations?status=retrying&service=Payment")
    expect(page.get_by_role("row").filter(has_text="over quota")).to_contain_text("Retrying")
    expect(page.get_by_role("button", name="Retrying").locator("b")).to_be_visible()
    auth(page, node, f"invocations/{sent}")
    see(page, "The next attempt is due")
    del faults["ida"]
    press(page, "Attempt now…")
    confirm(page, "Attempt now")
    see(page, "This invocation succeeded")


@pytest.mark.slow
def test_a_wait_is_traced_to_its_cause(page: Page, node: NodeProcess) -> None:
    """Goal: one sentence names the holder of a key and its failure; a kill names its reach."""
    failing_checkout(node, "ben", "card declined")
    auth(page, node, f"invocations/{send(node, 'Cart/ben/add', PEAR)}")
    see(page, "held by Cart/ben/checkout, which waits for Payment/charge, which has failed")
    page.get_by_role("link", name="Cart/ben/checkout").click()
    page.get_by_role("button", name="call Payment/charge").click()
    expect(page.locator(".callee")).to_contain_text("card declined")
    press(page, "Kill…")
    see(page, "also reaches the calls that it waits for")
    confirm(page, "Kill")
    see(page, "was killed, and has undone nothing")
    auth(page, node, f"invocations/{send(node, 'Cart/ben/reenter')}")
    see(page, "wait for each other")


@pytest.mark.slow
def test_a_wait_for_a_limit_is_explained(page: Page, node: NodeProcess) -> None:
    """Goal: the sentence names the limit, also behind a key, and leads to its rule."""
    limit(node, "mail", rate={"count": 1, "per": "hour"})
    sent = [call(node, "restate/scope/mail/send/Cart/finn/add", PEAR) for _ in range(3)]
    auth(page, node, f"invocations/{sent[-1]['invocationId']}")
    see(page, "held by Cart/finn/add, which waits for rate limit mail: 1 per hour, 0 before it.")
    page.locator(".why").get_by_role("link", name="mail").click()
    expect(card(page, "Rules")).to_contain_text("1 per hour")


@pytest.mark.slow
def test_a_filter_selects_what_is_cancelled(page: Page, node: NodeProcess) -> None:
    """Goal: search works by keyboard, a filter is an address, and an action keeps to it."""
    for key in ("bulk-1", "bulk-1", "bulk-2"):
        send(node, f"Cart/{key}/add?delay=1h", PEAR)
    auth(page, node, "cluster")
    see(page, "Nodes")
    page.keyboard.type("/bulk-\n")
    see(page, "3 invocations")
    page.get_by_label("Key", exact=True).fill("bulk-1")
    see(page, "2 invocations")
    page.reload()
    press(page, "Cancel…")
    see(page, "This changes 2 invocations")
    confirm(page, "Cancel all")
    see(page, "No invocation matches")
    page.keyboard.type("/bulk-\n")
    expect(page.locator("tbody tr")).to_have_count(1)
    page.keyboard.press("j")
    see(page, "New rows wait")  # The list was drawn again, and the row has kept the focus.
    page.keyboard.press("Enter")
    expect(page.locator("h1")).to_contain_text("Cart/bulk-2/add")


@pytest.mark.slow
def test_an_action_takes_all_that_match(page: Page, node: NodeProcess) -> None:
    """Goal: more than the 1,000 rows that the list can show, and not one that came later."""
    with ThreadPoolExecutor(16) as callers:
        list(callers.map(lambda _: send(node, "Cart/guest/count?delay=1h", 1), range(1001)))
    auth(page, node, "invocations?service=Cart&key=guest")
    press(page, "Kill…")
    see(page, "This changes 1,001 invocations")
    send(node, "Cart/guest/count?delay=1h", 1)
    confirm(page, "Kill all")
    eventually(lambda: scheduled_guests(node) == 1, WITHIN_S, "the later one is left")
    page.reload()
    press(page, "Kill…")
    see(page, "This changes 1 invocation ")
    confirm(page, "Kill all")
    see(page, "No invocation matches")


def test_an_action_spares_a_call_that_was_resumed_meanwhile(page: Page, node: NodeProcess) -> None:
    """Goal: it counts as changed. How: resume one of two paused calls while the dialog is open."""
    faults["hal"] = "no such card"
    sent = [send(node, "Payment/charge", "hal") for _ in range(2)]
    assert node.ctl_json("invocations", "pause", *sent)["done"] == 2
    auth(page, node, "invocations?status=paused&service=Payment")
    press(page, "Kill…")
    see(page, "This changes 2 invocations")
    assert node.ctl_json("invocations", "resume", sent[0])["done"] == 1
    confirm(page, "Kill all")
    see(page, "Killed 1 of 2 invocations. 1 had changed meanwhile.")
    assert node.ctl_json("invocations", "kill", sent[0])["done"] == 1


def test_a_throttled_backlog_shows_as_waiting(page: Page, tmp_path: Path) -> None:
    """Goal: the overview names the option. How: one start an hour, and three calls."""
    with cluster(tmp_path, 1, 'worker.invoker.invocation-throttling.rate = "1/h"') as [node]:
        register(node)
        call(node, "Greeter/greet", "first")
        for _ in range(2):
            send(node, "Greeter/greet", "later")
        page.goto(node.admin)
        cause = "the throttle worker.invoker.invocation-throttling: 1 per hour"
        expect(page.locator(".tile").filter(has_text="Waiting")).to_have_text(
            f"Waiting2for {cause}"
        )
        expect(page.locator(".tile").filter(has_text="Running")).to_contain_text("Running0")


def scheduled_guests(node: NodeProcess) -> int:
    query = "select count(*) as n from sys_invocation where target_service_key = 'guest'"
    request = Request(f"{node.admin}/query", json.dumps({"query": query}).encode(), JSON)
    with urlopen(request, timeout=WITHIN_S) as answer:
        return json.load(answer)["rows"][0]["n"]


def test_state_is_edited_in_its_scope(page: Page, node: NodeProcess) -> None:
    """Goal: an edit keeps all digits, and leaves the same key outside its scope alone."""
    call(node, "Cart/cleo/add", PEAR)
    call(node, "restate/scope/eu/call/Cart/cleo/add", PEAR)
    auth(page, node, "state?service=Cart&key=cleo&scope=eu&find=cleo")
    press(page, "Edit")
    page.get_by_label("New value of total").fill("9007199254740993")
    press(page, "Review…")
    confirm(page, "Save 1 change")
    see(page, "Your change is saved")
    expect(page.locator(".entry pre").last).to_have_text("9007199254740993")
    page.get_by_role("link", name="cleo", exact=True).click()
    expect(page.locator(".entry pre").last).to_have_text("2")


@pytest.mark.slow
def test_a_stale_edit_is_refused(page: Page, node: NodeProcess) -> None:
    """Goal: no edit overwrites a handler's write, whether that comes before or after the click."""

    def edit() -> None:
        press(page, "Edit")
        page.get_by_label("New value of total").fill("99")
        press(page, "Review…")

    def overtake(route: Route) -> None:
        call(node, "Cart/dora/add", {"name": "fig", "amount": 1})
        route.continue_()

    call(node, "Cart/dora/add", PEAR)
    auth(page, node, "state?service=Cart&key=dora")
    edit()
    page.route("**/services/Cart/state", overtake)
    confirm(page, "Save 1 change")
    see(page, "It is unknown whether your change was applied")
    edit()
    assert call(node, "Cart/dora/add", {"name": "plum", "amount": 1}) == 3
    press(page, "Save 1 change")
    see(page, "Nothing was saved")


def test_sql_console(page: Page, node: NodeProcess) -> None:
    """Goal: the examples run, a download is exact, and too large an answer names a filter."""
    call(node, "Cart/emil/add", PEAR)
    auth(page, node, "sql")
    see(page, "sys_journal_events")
    for example in page.locator("button.chip").all():
        example.click()
        see(page, "Download")
    page.get_by_label("Query").fill("""select 9007199254740993 as n, '=a,"b"' as t""")
    page.keyboard.press("Control+Enter")
    with page.expect_download() as download:
        press(page, "CSV")
    assert (
        download.value.path().read_text("utf-8-sig")
        == '"n","t"\n"\'9007199254740993","\'=a,""b"""\n'
    )
    page.get_by_label("Query").fill("select repeat(key, 3500000) as x from state limit 1")
    press(page, "Run")
    see(page, "Filter by service_name")


def test_hostile_text_stays_text_at_both_sizes(page: Page, node: NodeProcess) -> None:
    """Goal: markup in keys, failures and state is readable, and no view is wider than a screen."""
    text = MARKUP + "x" * 90
    key = quote(text, safe="")
    call(node, f"Cart/{key}/add", {"name": text, "amount": 1})
    views = {
        f"invocations/{failing_checkout(node, text, text)}": "has failed",
        "": text,
        f"invocations?key={key}": "3 invocations",
        f"state?service=Cart&key={key}": f'"{text}": 1',
        f"services/{key}": f"named {text}",
        "services/Cart": "Call add",
        "services": "Deployments",
        f"register?address={key}": "Options",
        "cluster": "Nodeset",
        f"sql?query={key}": "sys_inbox",
    }
    check_views(page, node, views)


@pytest.mark.slow
def test_a_proxy_may_add_a_prefix(page: Page, node: NodeProcess) -> None:
    """Goal: the page works below a path, and takes the proxy's 502 for a silent node."""

    def forward(route: Route) -> None:
        _, prefix, path = route.request.url.partition("/prefix/")
        route.continue_(url=f"{node.admin}/{path}") if prefix else route.abort()

    page.route("**/*", forward)
    page.goto(f"{node.admin}/prefix/ui/#/sql")
    see(page, "sys_inbox")
    page.route("**/*", lambda route: route.fulfill(status=502))
    see(page, "node-1 does not answer")


def test_input_is_checked_against_its_schema(page: Page, node: NodeProcess) -> None:
    """Goal: each kind of mistake is named with its place. How: a table, run in the browser."""
    item = {"type": "object", "required": ["n"], "properties": {"n": {"minimum": 1}}}
    items = {"items": {"$ref": "#/$defs/item"}, "$defs": {"item": item}}
    optional = {"anyOf": [{"type": "integer"}, {"type": "null"}]}
    rows = [
        ([{"n": 1}], items, []),
        ([{"n": 0}, {}], items, ["input[0].n must be at least 1.", "input[1].n is missing."]),
        (None, optional, []),
        (1.5, optional, ["input must be of type integer."]),
        ("c", {"enum": ["a", "b"]}, ['input must be "a" or "b".']),
        ({"a": 1}, {"additionalProperties": False}, ["input.a is not allowed."]),
        (1, {"allOf": [{"$ref": "#"}]}, []),
    ]
    auth(page, node, "cluster")
    check = "async (given) => (await import('./json_schema.js')).violations(...given)"
    for value, schema, expected in rows:
        assert page.evaluate(check, [value, schema]) == expected


@pytest.mark.slow
def test_the_page_outlives_its_node(page: Page, tmp_path: Path) -> None:
    """Goal: the page says that its node is dead, and shows the same view at the other node."""
    with cluster(tmp_path, 2) as [first, second]:
        url = f"{second.admin}/ui/api/cluster"
        eventually(lambda: first.admin.encode() in http(url, b"")[1], WITHIN_S, "a peer", [second])
        page.route(f"{first.admin}/**", lambda route: route.abort())  # until the notice is read
        auth(page, second, "cluster")
        see(page, "Cluster healthy")
        see(page, "No backup is configured")
        second.kill()
        see(page, "node-2 does not answer")
        page.unroute_all()
        expect(page).to_have_url(f"{first.admin}/ui/#/cluster")
        see(page, "N2 (node-2) is down: no call succeeds")
        page.get_by_text("Evidence for node-down").click()
        see(page, "logs 0 and 1 have too few log servers")
        machines = page.locator(".card", has_text="Roles, disks and links")
        expect(machines.get_by_role("row", name="node-1")).to_contain_text("read-write")
        expect(machines.get_by_role("row", name="node-1")).to_contain_text(" free")
