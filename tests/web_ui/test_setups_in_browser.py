"""The page behind a proxy, with an identity provider, read-only, with workers and with Lambda."""

from __future__ import annotations

import asyncio
import json
import re
from collections.abc import Iterator
from contextlib import AsyncExitStack
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from threading import Event, Thread

import pytest
import restate
from playwright.sync_api import Page, expect
from restate.aws_lambda import ResponseCollector, create_scope, request_to_receive

import restate_node
from tests.access.guarded_node import running
from tests.access.provider import AUDIENCE, ISSUER, Signer, key_set
from tests.ports import HOST, free_ports
from tests.process.node_processes import NodeProcess, http
from tests.runtime.function_api import ROLE_KEY, Function, FunctionApi, function_api
from tests.web_ui.proxy import PREFIX, proxy
from tests.web_ui.shop import (
    PEAR,
    WITHIN_S,
    call,
    cluster,
    faults,
    greeter,
    limit,
    payment,
    register,
    schedule,
    send,
)
from tests.web_ui.steps import auth, card, confirm, download, press, run_query, see

pytestmark = [pytest.mark.process, pytest.mark.slow]

ARN = "arn:aws:lambda:eu-central-1:123456789012:function:greeter:1"
ROLE = "arn:aws:iam::123456789012:role/caller"
SIGNER = Signer("key")


@pytest.fixture
def keys_url() -> Iterator[str]:
    """Where an identity provider publishes its keys."""

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            self.send_response(200)
            self.end_headers()
            self.wfile.write(key_set(SIGNER))

        def log_message(self, format: str, *args: object) -> None:
            """Silent."""

    with ThreadingHTTPServer((HOST, 0), Handler) as server:
        Thread(target=server.serve_forever, daemon=True).start()
        yield f"http://{HOST}:{server.server_port}/keys"
        server.shutdown()


@pytest.fixture
def aws() -> Iterator[FunctionApi]:
    """A mock of Lambda in a thread. Nodes that start meanwhile inherit its address."""
    loop, stack = asyncio.new_event_loop(), AsyncExitStack()
    (thread := Thread(target=loop.run_forever)).start()
    yield asyncio.run_coroutine_threadsafe(stack.enter_async_context(function_api()), loop).result()
    asyncio.run_coroutine_threadsafe(stack.aclose(), loop).result()
    loop.call_soon_threadsafe(loop.stop)
    thread.join()
    loop.close()


def greet(page: Page) -> None:
    page.get_by_label("Input").fill('"Ada"')
    press(page, "Call")
    see(page, "Hello Ada")


def test_an_operator_of_a_provider_behind_a_proxy(page: Page, tmp_path: Path, keys_url: str):
    """Goal: over HTTPS and below a path, the role operate can do its work and no more. A logout
    also ends the login with the user's other token.
    """
    jwt = f'auth.jwt = {{jwks-url = "{keys_url}", issuer = "{ISSUER}", audience = "{AUDIENCE}"}}'

    def log_in(**claims: object) -> None:
        page.get_by_label("Token").fill(SIGNER.token(roles=["operate"], **claims))
        press(page, "Log in")

    with running(tmp_path) as node, proxy(tmp_path, node.admin_port) as address:
        register(node)
        call(node, "Cart/ada/add", PEAR)
        lingering = send(node, "Greeter/linger")
        node.kill()
        node.tables = [jwt, 'admin.auth-mode = "require"']
        node.start().wait_ready()
        direct = f"http://direct.localhost:{node.admin_port}/ui/"
        page.goto(direct)
        log_in(jti="another")
        expect(page.locator(".user")).to_contain_text("ada")

        page.goto(f"{address}/")
        log_in(aud="elsewhere")
        expect(page.get_by_role("alert")).to_contain_text("not accepted")
        log_in(groups="x" * 6000)
        expect(page.locator(".user")).to_contain_text("ada")
        cookies = page.context.cookies(page.url)
        assert {(c["secure"], c["httpOnly"], c["path"]) for c in cookies} == {
            (True, True, f"{PREFIX}/")
        }

        page.goto(f"{address}/ui/#/invocations/{lingering}")
        press(page, "Kill…")
        confirm(page, "Kill")
        see(page, "was killed by")
        page.goto(f"{address}/ui/#/state?service=Cart&key=ada")
        press(page, "Edit")
        page.get_by_label("New value of total").fill("3")
        press(page, "Review…")
        confirm(page, "Save 1 change")
        see(page, "Your change is saved")
        page.goto(f"{address}/ui/#/sql")
        run_query(page, "select value_utf8 as total from state where key = 'total'")
        assert json.loads(download(page, "JSON")) == [{"total": "3"}]
        page.goto(f"{address}/ui/#/services")
        expect(card(page, "Deployments").locator("[data-title=Open]")).to_have_text("0")
        expect(page.get_by_role("button", name="Remove…")).to_have_count(0)

        press(page, "Log out")
        expect(page.get_by_label("Token")).to_be_visible()
        assert page.url == f"{address}/ui/" and page.context.cookies(page.url) == []
        page.goto(direct)
        expect(page.get_by_label("Token")).to_be_visible()


def test_a_read_only_page(page: Page, tmp_path: Path) -> None:
    """Goal: each view loads without an error, and offers no change."""
    with cluster(tmp_path, 1, "admin.web-ui-read-only = true") as [node]:
        register(node)
        call(node, "Cart/ada/add", PEAR)
        limit(node, "mail", concurrency=1)
        schedule(node, "daily", "Greeter/greet", body="a", every="24h")
        views = {
            "": "Nothing fails",
            "invocations?status=unfinished": "1 invocation",
            f"invocations/{send(node, 'Greeter/linger')}": "Timeline",
            "services": "Newest",
            "services/Greeter": "The same call",
            "state": "pear",
            "schedules/daily": "Your local time",
            "flow": "Idle",
        }
        changes = page.locator("main button:enabled", has_text=re.compile("…$|^(Edit|Call)$"))
        for view, text in views.items():
            auth(page, node, view)
            see(page, text)
            assert (changes.count(), page.get_by_role("alert").count()) == (0, 0), view
        auth(page, node, "sql")
        run_query(page, "select 1")
        see(page, "1 row in")


def test_connected_workers(page: Page, tmp_path: Path) -> None:
    """Goal: the page lists a worker, calls it, and says when it is gone and what waits for it."""
    (port,), has_ended = free_ports(1), Event()
    with cluster(tmp_path, 1, f"workers.bind-port = {port}") as [node]:

        def work() -> None:
            with restate_node.connect(
                restate.app([greeter]), f"http://{HOST}:{port}", name="shop", version="1"
            ):
                has_ended.wait(2 * WITHIN_S)

        (worker := Thread(target=work)).start()
        try:
            auth(page, node, "services")
            expect(card(page, "Workers").locator("[data-title=Application]")).to_have_text("shop")
            page.get_by_role("link", name="greet", exact=True).click()
            greet(page)
        finally:
            has_ended.set()
            worker.join()
        send(node, "Greeter/greet", "later")
        auth(page, node, "services")
        see(page, "No worker is connected")
        press(page, "Remove…")
        see(page, "1 unfinished invocation would run on it")


def function_of(service: restate.Service) -> Function:
    application = restate.app([service], protocol="request_response")

    async def function(event):
        response = ResponseCollector()
        await application(create_scope(event), request_to_receive(event), response)
        return response.to_lambda_response()

    return function


def check_function(page: Page, node: NodeProcess, arn: str, role: str = ROLE) -> None:
    auth(page, node, f"register?address={arn}")
    page.get_by_text("Options", exact=True).click()
    page.get_by_label("Role to assume").fill(role)
    press(page, "Check")


def test_a_lambda_deployment(page: Page, tmp_path: Path, aws: FunctionApi) -> None:
    """Goal: register, call and overwrite it. Refusals show, and overwriting keeps the role."""
    aws.denied_role = f"{ROLE}-of-others"
    with cluster(tmp_path, 1) as [node]:
        check_function(page, node, ARN, aws.denied_role)
        expect(page.get_by_role("alert")).to_contain_text("not you")
        page.get_by_label("Role to assume").fill(ROLE)
        press(page, "Check")
        expect(page.get_by_role("alert")).to_contain_text("Function not found")
        aws.functions[ARN] = function_of(greeter)
        press(page, "Check")
        press(page, "Register")
        expect(card(page, "Options of the service")).to_contain_text(ARN)
        greet(page)
        page.get_by_role("link", name="Open the invocation").click()
        expect(card(page, "Details")).to_contain_text(ARN)
        auth(page, node, f"register?address={ARN}")
        press(page, "Check")
        press(page, "Overwrite")
        expect(card(page, "Deployments")).to_contain_text(ARN)
        [found] = json.loads(http(f"{node.admin}/deployments")[1])["deployments"]
        assert found["assume_role_arn"] == ROLE


def test_a_call_moves_to_a_new_lambda_version(page: Page, tmp_path: Path, aws: FunctionApi) -> None:
    """Goal: find a failure, check the new version, move the call, and remove the old version. Each
    request uses the role.
    """
    newer = f"{ARN.removesuffix(':1')}:2"
    aws.functions[ARN] = aws.functions[newer] = function_of(payment)
    faults["lambda"] = "no such table"
    with cluster(tmp_path, 1) as [node]:
        check_function(page, node, ARN)
        press(page, "Register")
        see(page, "Registered Payment")
        failing = f"invocations/{send(node, 'Payment/charge', 'lambda')}"
        auth(page, node, failing)
        see(page, "has failed once in the step debit card")

        auth(page, node, "services")
        page.get_by_role("row", name=ARN).get_by_role("link", name="Check new code").click()
        page.get_by_label("Address of the new code").fill(newer)
        page.get_by_label("Role to assume").fill(ROLE)
        press(page, "Check")
        see(page, "Checked: 1 fit")
        check_function(page, node, newer)
        press(page, "Register")
        expect(card(page, "Deployments")).to_contain_text(newer)

        del faults["lambda"], aws.functions[ARN]
        auth(page, node, failing)
        press(page, "Attempt now…")
        page.get_by_label("Deployment", exact=True).select_option(label=f"The newest: {newer}")
        confirm(page, "Attempt now")
        see(page, "This invocation succeeded")
        auth(page, node, "services")
        press(page.get_by_role("row", name=ARN), "Remove…")
        confirm(page, "Remove")
        expect(card(page, "Deployments").locator("tbody tr")).to_contain_text([newer])
        expect(page.get_by_role("row", name=ARN)).to_have_count(0)
    assert all(ROLE_KEY in asked.headers["Authorization"] for asked in aws.asked)
