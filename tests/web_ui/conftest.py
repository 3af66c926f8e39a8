"""A browser, and a node with the shop."""

from __future__ import annotations

from collections.abc import Iterator

import pytest
from playwright.sync_api import Browser, ConsoleMessage, Page, expect

from tests.prerequisites import require
from tests.process.node_processes import NodeProcess
from tests.web_ui.browser import DESKTOP, chromium
from tests.web_ui.shop import WITHIN_S, cluster, register


@pytest.fixture(scope="module")
def browser() -> Iterator[Browser]:
    """It ends with the module, because its event loop would block asynchronous tests."""
    require("chromium")
    with chromium() as started:
        yield started


@pytest.fixture
def page(browser: Browser) -> Iterator[Page]:
    """An error of a script, or a violation of the security policy, fails the test."""
    errors: list[object] = []

    def note(message: ConsoleMessage) -> None:
        if message.type == "error" and "Failed to load resource" not in message.text:
            errors.append(message.text)

    expect.set_options(timeout=WITHIN_S * 1000)
    with browser.new_context(viewport=DESKTOP, ignore_https_errors=True) as context:
        context.set_default_timeout(WITHIN_S * 1000)
        opened = context.new_page()
        opened.on("pageerror", lambda error: errors.append(error.stack))
        opened.on("console", note)
        yield opened
    assert errors == []


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[NodeProcess]:
    """The tests of a module share it, and use keys of their own."""
    with cluster(tmp_path_factory.mktemp("page"), 1) as [started]:
        register(started)
        yield started
