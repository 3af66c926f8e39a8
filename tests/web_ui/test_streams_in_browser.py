"""Streams in a real browser: on the page of a node, and in the example."""

from __future__ import annotations

import asyncio
import json
import shutil
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from urllib.request import Request, urlopen

import pytest
import restate
from playwright.sync_api import Page, expect

import restate_node
from restate_node.embedding import stream_client
from tests.conventions.sources import ROOT
from tests.embedding.embedded_nodes import end_node
from tests.ports import HOST, free_ports
from tests.process.node_processes import NodeProcess, eventually, guarded, http
from tests.process.sdk_services import serve_here
from tests.streams.test_real_streams import nginx
from tests.web_ui.shop import WITHIN_S, register, send
from tests.web_ui.steps import MARKUP, auth, see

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
    auth(page, node, f"invocations/{send(node, 'Agent/ask')}")
    see(page, "first thoughts")
    is_seen.set()
    expect(page.locator(".card:has(h2:text-is('Stream')) pre")).to_have_text(MARKUP + '{"n":1}')
    assert page.locator("main img").count() == 0


def test_the_client_renews_a_signed_address(page: Page, node: NodeProcess) -> None:
    """Goal: it reads a compressed backlog at another origin. How: its first address has expired."""
    agent = restate.Service("Long")

    @agent.handler()
    async def ask(ctx: restate.Context) -> None:
        async with restate_node.stream(ctx, "answer") as out:
            for _ in range(5000):
                await out.write("é\u2028")

    def sign(duration: str) -> str:
        with urlopen(Request(f"{url}/stream-address?expires-in={duration}", b"")) as response:
            return node.ingress + json.load(response)["path"]

    register(node, serve_here(agent))
    url = f"{node.ingress}/restate/invocation/{send(node, 'Long/ask')}"
    http(f"{url}/attach")
    addresses = [sign("1ms"), sign("1h")]
    page.goto(f"{node.admin}/version")
    read = """async ([source, addresses]) => {
        const { StreamClient } = await import(`data:text/javascript,${encodeURIComponent(source)}`);
        new StreamClient(async () => addresses.shift(), (stream) => (window.stream = stream));
    }"""
    page.evaluate(read, [stream_client(), addresses])
    page.wait_for_function("window.stream?.status === 'succeeded'")
    assert page.evaluate("stream.text('answer')") == "é\u2028" * 5000


def ask_until_first_words(page: Page) -> None:
    count = page.locator("section").count()
    page.get_by_label("Question").fill("Lost")
    page.get_by_role("button", name="Ask").click()
    page.wait_for_function(f"document.querySelectorAll('section')[{count}]?.textContent")


def test_the_chat_behind_nginx(page: Page, tmp_path: Path) -> None:
    """Goal: the page has the right text, once. How: a kill at a word, a stop, and reloads."""
    shutil.copytree(ROOT / "examples" / "agent", tmp_path, dirs_exist_ok=True)
    port, proxy_port = free_ports(2)
    command = guarded(["uvicorn", "chat:api", "--port", str(port)])
    application = subprocess.Popen(command, cwd=tmp_path)
    try:
        eventually(lambda: http(f"http://{HOST}:{port}/")[0], WITHIN_S, "the chat")
        with nginx(tmp_path, proxy_port, port):
            page.goto(f"http://{HOST}:{proxy_port}/")
            ask_until_first_words(page)
            with page.expect_response(lambda response: response.status == 502):
                application.kill()
                application.wait()
            expect(page.get_by_role("status")).to_have_text("Reconnecting…")
            assert "right away" not in page.locator("main").inner_text()
            application = subprocess.Popen(command, cwd=tmp_path)
            page.get_by_role("button", name="Approve").click()
            expect(page.get_by_role("status")).to_have_text("Ready")
            ask_until_first_words(page)
            page.get_by_role("button", name="Stop").click()
            first = "I am sorry that your parcel is lost, and I will ask for a refund right away."
            result = "refund of 40 euros is on its way"
            for _ in range(2):
                turn = page.locator("section").first.locator("p")
                expect(turn).to_have_text([first, result, f"Your {result}."])
                expect(page.locator("main p").last).to_have_text("Stopped.")
                page.reload()
            ask_until_first_words(page)
            page.reload()
            page.get_by_role("button", name="Decline").click()
            see(page, "Your refund of 40 euros was declined.")
    finally:
        application.kill()
        application.wait()
        with ThreadPoolExecutor(1) as thread:  # The loop of Playwright runs in this one.
            thread.submit(asyncio.run, end_node(tmp_path / "restate-data")).result()
