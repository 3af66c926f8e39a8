"""A service of the TypeScript SDK that speaks only HTTP/1.1, in a real browser."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest
from playwright.sync_api import Page, expect

from tests.manual.test_typescript_page import node_js
from tests.ports import HOST, free_ports
from tests.process.node_processes import NodeProcess, eventually, http
from tests.process.sdk_services import serve_here
from tests.web_ui.shop import WITHIN_S, greeter
from tests.web_ui.steps import auth, card, press, see

pytestmark = [pytest.mark.process, pytest.mark.medium]

INSTALL = ("npm", "install", "--silent", "--prefix", ".", "@restatedev/restate-sdk@1.18.4")


@pytest.fixture(scope="module")
def tickets(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """The address of `tickets.mjs`."""
    home, (port,) = tmp_path_factory.mktemp("tickets"), free_ports(1)
    variables = os.environ | {"PATH": node_js(home / "programs")}
    shutil.copy(Path(__file__).with_name("tickets.mjs"), home)
    subprocess.run(INSTALL, cwd=home, env=variables, check=True, timeout=WITHIN_S)
    address = f"http://{HOST}:{port}"
    with subprocess.Popen(["node", "tickets.mjs", str(port)], cwd=home, env=variables) as server:
        try:
            eventually(lambda: http(f"{address}/health")[0], WITHIN_S, "the service listens")
            yield address
        finally:
            server.kill()


def register_http_11(node: NodeProcess, address: str) -> str:
    body = json.dumps({"uri": address, "use_http_11": True}).encode()
    return json.loads(http(f"{node.admin}/deployments", body)[1])["id"]


def check(page: Page, node: NodeProcess, address: str) -> None:
    auth(page, node, f"register?address={address}")
    press(page, "Check")


def test_a_service_that_speaks_only_http_11(page: Page, node: NodeProcess, tickets: str) -> None:
    """Goal: the page registers it, overwrites it without the option, checks it, and calls it."""
    check(page, node, tickets)
    expect(page.get_by_role("alert")).to_contain_text("HTTP1.1")
    page.get_by_text("Options", exact=True).click()
    page.get_by_label("The service speaks only HTTP/1.1").check()
    press(page, "Check")
    press(page, "Register")
    see(page, "Registered Tickets")
    check(page, node, tickets)
    press(page, "Overwrite")
    page.get_by_role("row", name=tickets).get_by_role("link", name="Check new code").click()
    page.get_by_label("Address of the new code").fill(tickets)
    press(page, "Check")
    see(page, "Checked: 0 fit")
    auth(page, node, "services/Tickets?handler=ping")
    press(page, "Call")
    see(page, "This invocation succeeded")


def test_overwrite_keeps_http_11(page: Page, node: NodeProcess) -> None:
    """Goal: unless the user unticks it. How: a server that speaks both versions."""
    address = serve_here(greeter)
    id = register_http_11(node, address)
    for version in ("HTTP/1.1", "HTTP/2.0"):
        check(page, node, address)
        if version != "HTTP/1.1":
            page.get_by_label("Keep HTTP/1.1").uncheck()
        press(page, "Overwrite")
        expect(page.locator("h1")).to_have_text("Services")
        assert json.loads(http(f"{node.admin}/deployments/{id}")[1])["http_version"] == version


def test_payloads_of_the_typescript_sdk(page: Page, node: NodeProcess, tickets: str) -> None:
    """Goal: users write and read JSON, also for a serde with a preview, and curl sends the same."""
    register_http_11(node, tickets)
    auth(page, node, "services/Tickets?handler=next")
    page.get_by_label("Input").fill('{"row": 200, "place": 7}')
    press(page, "Call")
    expect(page.locator(".payload pre")).to_have_text('{ "row": 200, "place": 8 }')
    command = page.locator(".snippet pre").inner_text()
    assert subprocess.check_output(command, shell=True) == bytes([200, 8])
    page.get_by_role("link", name="Open the invocation").click()
    expect(card(page, "Input")).to_contain_text('"place": 7 }2 B, decoded by the service')

    auth(page, node, "services/Tickets?handler=book")
    page.get_by_label("Input").fill('{"name": "Zoë 😀"}')
    press(page, "Call")
    page.get_by_role("link", name="Open the invocation").click()
    expect(card(page, "Output")).to_contain_text('{ "name": "Zoë 😀", "seat": "Platz für Zoë 😀" }')
    page.get_by_role("button", name="call Tickets/print").click()
    expect(page.locator(".callee")).to_contain_text("Platz für Zoë 😀")
