"""The manual on the web page."""

from __future__ import annotations

import pytest
from playwright.sync_api import Page, expect

from restate_node.runtime.manual import page_files, sections
from tests.process.node_processes import NodeProcess
from tests.web_ui.steps import auth

pytestmark = [pytest.mark.process, pytest.mark.medium]


@pytest.mark.slow
def test_a_link_leads_to_its_section(page: Page, node: NodeProcess) -> None:
    """Goal: the index, a page, and the address of a finding work. How: follow them."""
    auth(page, node, "manual")
    expect(page.locator("article")).to_contain_text("(examples/README.md in the repository)")
    page.locator("article a[href='#/manual/troubleshooting']").first.click()
    expect(page.get_by_role("heading", name="Troubleshooting")).to_be_visible()
    auth(page, node, "manual/findings?section=awaits-restore")
    expect(page.get_by_role("heading", name="awaits-restore")).to_be_in_viewport()


@pytest.mark.slow
def test_each_page_is_shown(page: Page, node: NodeProcess) -> None:
    """Goal: the page reads all Markdown of the manual. How: compare the headings, and search for
    markup outside of code.
    """
    for name, path in page_files().items():
        auth(page, node, f"manual/{name}")
        found = list(sections(path.read_text("utf-8")))
        expect(page.locator("article h1")).to_have_id(f"manual-{found[0].anchor}")
        shown = page.locator("article [id]").evaluate_all("all => all.map((one) => one.id)")
        assert shown == [f"manual-{section.anchor}" for section in found]
        page.locator("article :is(pre, code)").evaluate_all("all => all.map((x) => x.hidden = 1)")
        text = page.locator("article").inner_text()
        assert [mark for mark in ("](", "`", "**", "|--") if mark in text] == [], name
