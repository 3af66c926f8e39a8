"""What the tests do in the browser."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

from playwright.sync_api import Locator, Page, Route, ViewportSize, expect

from tests.process.node_processes import NodeProcess
from tests.web_ui.browser import PHONE

MARKUP = "<img src=x onerror=alert(1)>'/?#%&"


def auth(page: Page, node: NodeProcess, view: str) -> None:
    page.goto(f"{node.admin}/ui/#/{view}")


def press(within: Page | Locator, name: str) -> None:
    within.get_by_role("button", name=name, exact=True).click()


def see(page: Page, text: str) -> None:
    expect(page.locator("body")).to_contain_text(text)


def confirm(page: Page, verb: str) -> None:
    press(page.get_by_role("dialog"), verb)
    expect(page.get_by_role("dialog")).to_have_count(0)


def card(page: Page, title: str) -> Locator:
    return page.locator("section.card").filter(has=page.get_by_role("heading", name=title))


def run_query(page: Page, sql: str) -> None:
    page.get_by_label("Query").fill(sql)
    press(page, "Run")


def download(page: Page, label: str) -> str:
    with page.expect_download() as started:
        press(page, label)
    return started.value.path().read_bytes().decode()


@contextmanager
def lost_answers(page: Page, pattern: str) -> Iterator[None]:
    """The node gets these requests, and the page does not get their answers."""

    def lose(route: Route) -> None:
        route.fetch()
        route.abort()

    page.route(pattern, lose)
    yield
    page.unroute(pattern, lose)


@contextmanager
def answering(page: Page, *, agrees: bool) -> Iterator[None]:
    """The block must make the browser ask a question."""
    with page.expect_event("dialog"):
        page.once("dialog", lambda question: question.accept() if agrees else question.dismiss())
        yield


def check_views(page: Page, node: NodeProcess, views: dict[str, str]) -> None:
    """Each view shows its text, makes no element of markup, and is not wider than any screen."""
    for view, expected in views.items():
        auth(page, node, view)
        see(page, expected)
        assert page.locator("main img").count() == 0, view
        for size in (
            PHONE,
            ViewportSize(width=980, height=700),
            ViewportSize(width=1600, height=900),
        ):
            page.set_viewport_size(size)
            assert page.evaluate("document.documentElement.scrollWidth") <= size["width"], view
