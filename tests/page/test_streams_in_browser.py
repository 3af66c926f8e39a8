"""Streams in a real browser: on the page of a node, and in the example."""

from __future__ import annotations

import asyncio
import shutil
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
import restate
from playwright.sync_api import Page, expect

import restate_node
from tests.embedding.embedded_nodes import end_node
from tests.page.shop import WITHIN_S, register, send
from tests.page.steps import MARKUP, see, visit
from tests.ports import HOST, free_ports
from tests.process.node_processes import NodeProcess, eventually, guarded, http
from tests.process.sdk_services import serve_here
from tests.tidy.sources import ROOT

pytestmark = [pytest.mark.process, pytest.mark.slow]


def test_the_page_shows_a_stream_live(page: Page, node: NodeProcess) -> None:
    """Goal: text appears while its step runs, stays text, and goes with a retry."""
    agent, is_seen = restate.Service("Agent"), threading.Event()

    @agent.handler()
    async def ask(ctx: restate.Context) -> None:
        def answer() -> None:
            with restate_node.stream(ctx, MARKUP) as out:
                if not is_seen.is_set():
                    out.write("first thoughts")
                    is_seen.wait(WITHIN_S)
                    raise ValueError("planned")
                out.write(MARKUP)
                out.write({"n": 1})

        await ctx.run_typed("answer", answer)

    register(node, serve_here(agent))
    visit(page, node, f"invocations/{send(node, 'Agent/ask')}")
    see(page, "first thoughts")
    is_seen.set()
    expect(page.locator(".card:has(h2:text-is('Stream')) pre")).to_have_text(MARKUP + '{"n":1}')
    assert page.locator("main img").count() == 0


def test_the_chat_outlasts_a_kill_in_mid_sentence(page: Page, tmp_path: Path) -> None:
    """Goal: the page ends with the right text, once. How: kill the application at a word."""
    shutil.copytree(ROOT / "examples" / "agent", tmp_path, dirs_exist_ok=True)
    (port,) = free_ports(1)
    command, url = guarded(["uvicorn", "chat:api", "--port", str(port)]), f"http://{HOST}:{port}/"
    application = subprocess.Popen(command, cwd=tmp_path)
    try:
        eventually(lambda: http(url)[0], WITHIN_S, "the chat")
        page.goto(url)
        page.get_by_role("button", name="Ask").click()
        page.wait_for_function("document.querySelector('main').textContent.includes('I am')")
        application.kill()
        application.wait()
        assert "right away" not in page.locator("main").inner_text()
        application = subprocess.Popen(command, cwd=tmp_path)
        page.get_by_role("button", name="Approve").click()
        first = "I am sorry that your parcel is lost, and I will ask for a refund right away."
        for _ in range(2):
            texts = [first, "Approved.", "Your refund is on its way."]
            expect(page.locator("main p")).to_have_text(texts)
            page.reload()
    finally:
        application.kill()
        application.wait()
        with ThreadPoolExecutor(1) as thread:  # The loop of Playwright runs in this one.
            thread.submit(asyncio.run, end_node(tmp_path / "restate-data")).result()
