"""An action does what its dialog says, once. In a real browser against a real node."""

from __future__ import annotations

import json
from datetime import timedelta

import pytest
import restate
from playwright.sync_api import Page, Route, expect

from tests.process.node_processes import NodeProcess, http
from tests.process.sdk_services import serve_here
from tests.web_ui.shop import PEAR, call, limit, register, rows, schedule, send, wait_for_rows
from tests.web_ui.steps import auth, lost_answers, press, see

pytestmark = [pytest.mark.process, pytest.mark.medium]


def service(name: str, *handlers: str, kind=restate.Service):
    async def handler(ctx: restate.Context) -> None:
        """Does nothing."""

    made = kind(name)
    for each in handlers:
        made.handler(each)(handler)
    return made


def check(page: Page, node: NodeProcess, address: str) -> None:
    auth(page, node, "register")
    page.get_by_label("Address of the service").fill(address)
    press(page, "Check")


def test_a_call_is_made_once(page: Page, node: NodeProcess) -> None:
    """Goal: a double click and a lost answer add no call, and a later click does."""

    def calls() -> int:
        return len(rows(node, "select id from sys_invocation where target = 'Greeter/greet'"))

    auth(page, node, "services/Greeter?handler=greet")
    page.get_by_label("Delay").fill("10")
    press(page, "Call")
    see(page, "Give the delay a unit")
    page.get_by_label("Delay").fill("")
    press(page, "Call")
    see(page, "This invocation succeeded")
    page.mouse.down(click_count=2)  # A quick call has ended before the second click.
    page.mouse.up(click_count=2)
    with lost_answers(page, "**/ui/api/send?*"):
        press(page, "Call")
        see(page, "The call may have been made")
    assert calls() == 2
    press(page, "Call")
    see(page, "This call was made before")
    assert calls() == 2
    press(page, "Call")
    wait_for_rows(node, "target = 'Greeter/greet'", 3)


def test_overwrite_keeps_headers(page: Page, node: NodeProcess) -> None:
    """Goal: all but those that the user removes, and a concurrent change is a conflict."""
    address = serve_here(service("Guarded", "run"))
    headers = {"x-key": "secret", "x-old": "1"}
    body = {"uri": address, "additional_headers": headers, "metadata": {"team": "a"}}
    id = json.loads(http(f"{node.admin}/deployments", json.dumps(body).encode())[1])["id"]
    check(page, node, address)
    see(page, "Keep the header x-key")
    changed = body | {"force": True, "additional_headers": headers | {"x-new": "2"}}
    assert http(f"{node.admin}/deployments", json.dumps(changed).encode())[0] == 200
    press(page, "Overwrite")
    see(page, "the deployment has changed since your check")
    press(page, "Check")
    see(page, "Keep the header x-new")
    page.get_by_label("Keep the header x-old").uncheck()
    press(page, "Overwrite")
    see(page, "Registered Guarded")
    found = json.loads(http(f"{node.admin}/deployments/{id}")[1])
    assert found["additional_headers"] == {"x-key": "secret", "x-new": "2"}
    assert found["metadata"] == {"team": "a"}


def test_a_registration_shows_the_settings_that_it_resets(page: Page, node: NodeProcess) -> None:
    """Goal: an operator's retention does not vanish unnamed, and a private service stays so."""
    register(node, serve_here(service("Vault", "read")))
    change = {"public": False, "idempotency_retention": "30d"}
    assert page.request.patch(f"{node.admin}/services/Vault", data=change).ok
    declaring = restate.Service("Vault", idempotency_retention=timedelta(days=2))

    @declaring.handler()
    async def read(ctx: restate.Context) -> None: ...

    check(page, node, serve_here(declaring))
    see(page, "Vault: idempotency_retention changes from 30d to 2d")
    press(page, "Register")
    see(page, "Registered Vault")
    assert json.loads(http(f"{node.admin}/services/Vault")[1])["public"] is False


def test_breaking_changes(page: Page, node: NodeProcess) -> None:
    """Goal: a removed handler gets a warning with its waiting calls. Another kind needs the option,
    also with Overwrite.
    """
    old = register(node, serve_here(service("Shrinking", "kept", "gone")))
    send(node, "Shrinking/gone?delay=1h")
    check(page, node, serve_here(service("Shrinking", "kept")))
    see(page, "Shrinking/gone is removed")
    see(page, "so will 1 waiting invocation")

    keyed = serve_here(service("Shrinking", "kept", "gone", kind=restate.VirtualObject))
    check(page, node, keyed)
    expect(page.get_by_role("alert")).to_be_visible()
    page.get_by_text("Options", exact=True).click()
    page.get_by_label("Allow a service to change its kind").check()
    press(page, "Check")
    press(page, "Register")
    see(page, "Registered Shrinking")
    check(page, node, old)
    see(page, "Shrinking would change its kind")
    expect(page.get_by_role("button", name="Overwrite")).to_have_count(0)


def test_bulk_buttons_wait_for_their_list(page: Page, node: NodeProcess) -> None:
    """Goal: no dialog for a filter that the user has left. How: hold back the next list."""
    for key in ("wide", "wide", "narrow"):
        send(node, f"Cart/{key}/add?delay=1h", PEAR)
    auth(page, node, "invocations?service=Cart&status=waiting")
    see(page, "3 invocations")
    held: list[Route] = []
    page.route("**/ui/api/condition", lambda route: held.append(route))
    with page.expect_request("**/ui/api/condition"):
        page.get_by_label("Key", exact=True).fill("narrow")
    expect(page.get_by_role("button", name="Cancel…")).to_be_disabled()
    page.unroute_all()
    press(page, "Cancel…")
    see(page, "This changes 1 invocation ")
    expect(page.get_by_role("dialog").locator("dd")).to_have_text(["Cart", "waiting", "narrow"])


def test_pause_and_restart_warn_of_repeated_steps(page: Page, node: NodeProcess) -> None:
    """Goal: a restarted run leads to its restart, and a lost answer makes no second one."""
    auth(page, node, f"invocations/{send(node, 'Greeter/linger')}")
    press(page, "Pause…")
    see(page, "It starts again when you resume")
    first = send(node, "Payment/charge", "twice")
    auth(page, node, f"invocations/{first}")
    press(page, "Restart…")
    with lost_answers(page, "**/batches/apply"):
        press(page.get_by_role("dialog"), "Restart")
        see(page, "The change may have happened")
    press(page.get_by_role("dialog"), "Restart")
    see(page, "Restart of")
    auth(page, node, f"invocations/{first}")
    expect(page.locator(".heading .actions > *")).to_have_text(["Open its restart", "Purge…"])
    wait_for_rows(node, f"restarted_from = '{first}'", 1)


def test_a_new_description_of_a_rule_is_a_conflict(page: Page, node: NodeProcess) -> None:
    """Goal: although the rule keeps its version."""
    limit(node, "fax", "mine", concurrency=1)
    auth(page, node, "flow?name=fax")
    press(page, "Edit…")
    page.get_by_label("At a time").fill("2")
    limit(node, "fax", "theirs", concurrency=1)
    press(page, "Save")
    see(page, "The rule has changed since you began")
    kept = rows(node, "select description, concurrency from sys_rules where pattern = 'fax'")
    assert kept == [{"description": "theirs", "concurrency": 1}]


def test_a_draft_is_not_dropped_without_a_question(page: Page, node: NodeProcess) -> None:
    """Goal: for a state and for a schedule. How: refuse, and then agree."""
    for key in ("draft-1", "draft-2"):
        call(node, f"Cart/{key}/add", PEAR)
    auth(page, node, "state?service=Cart&find=draft")
    press(page, "Edit")
    page.get_by_label("New value of total").fill("99")
    page.once("dialog", lambda question: question.dismiss())
    page.get_by_role("link", name="draft-2").click()
    expect(page.get_by_label("New value of total")).to_have_value("99")
    page.once("dialog", lambda question: question.accept())
    auth(page, node, "schedule-form")
    page.get_by_label("Name").fill("unsaved")
    with page.expect_event("dialog") as asked:
        page.get_by_role("link", name="Manual").evaluate("(link) => link.click()")
    asked.value.dismiss()
    expect(page).to_have_url(f"{node.admin}/ui/#/schedule-form")
    expect(page.get_by_label("Name")).to_have_value("unsaved")


@pytest.mark.slow
def test_a_schedule_that_is_created_again(page: Page, node: NodeProcess) -> None:
    """Goal: the form says that an equal one is paused, and the runs of a deleted one are gone."""
    fields = {"body": "again", "cron": "0 12 29 2 *", "overlap": "allow"}
    for runs in (2, 1):
        node.ctl("schedules", "delete", "again")
        schedule(node, "again", "Payment/charge", **fields)
        for _ in range(runs):
            node.ctl_json("schedules", "run-now", "again")
    node.ctl_json("schedules", "pause", "again")
    auth(page, node, "schedule-form")
    page.get_by_label("Name").fill("again")
    page.get_by_label("Service").select_option("Payment")
    page.get_by_label("Input").fill('"again"')
    page.get_by_label("Minute, hour").fill(fields["cron"])
    page.get_by_label("Time zone").fill("UTC")
    page.get_by_label("If the previous run").select_option("allow")
    press(page, "Create")
    see(page, "It exists already: paused")
    expect(page.locator("tbody tr")).to_have_count(1)
