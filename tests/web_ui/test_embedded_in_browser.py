"""An embedded application in a real browser: its web UI, and its streams at another origin."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest
import restate
from playwright.sync_api import Browser, Page

import restate_node
from restate_node.client.streams import relay
from restate_node.embedding import BlockingNode, stream_client
from tests.embedding.embedded_nodes import end_node
from tests.ports import HOST, free_ports
from tests.web_ui.steps import see

pytestmark = [pytest.mark.process, pytest.mark.slow]

ONCE = restate.InvocationRetryPolicy(max_attempts=1, on_max_attempts="pause")
shop, has_resumed = restate.Service("Shop", invocation_retry_policy=ONCE), threading.Event()


@shop.handler()
async def order(ctx: restate.Context) -> None:
    await ctx.run_typed("reserve", asyncio.sleep, delay=0.8)
    await ctx.run_typed("charge", lambda: {}["card"])


@shop.handler()
async def talk(ctx: restate.Context) -> None:
    def answer() -> None:
        with restate_node.stream(ctx, "answer") as out:
            out.write("a")
            has_resumed.wait(60)
            out.write("b")

    await ctx.run_typed("answer", answer)


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[BlockingNode, str]]:
    (port,), directory = free_ports(1), tmp_path_factory.mktemp("embedded")
    with restate_node.embedded(restate.app([shop]), directory, page=port, version="1") as node:
        yield node, f"http://{HOST}:{port}"
    (ending := threading.Thread(target=asyncio.run, args=[end_node(directory)])).start()
    ending.join()


def test_a_failed_call(page: Page, site) -> None:
    """Goal: a short step has its duration, the traceback begins here, and the advice fits."""
    node, address = site
    sent = node.client.service_send(order, None)
    node.idle()
    page.goto(f"{address}/ui/#/invocations/{sent.invocation_id}")
    see(page, "restart the application")
    *_, number, unit = page.get_by_role("button").filter(has_text="reserve").inner_text().split()
    assert float(number) * {"ms": 1, "s": 1000}[unit] >= 500
    assert node.invocations(handler="order")[0].failure.split('File "')[1].startswith(__file__)


def test_a_stream_at_another_origin(browser: Browser, site, monkeypatch) -> None:
    """Goal: it resumes, with a cookie and a header. How: the API allows no other header."""
    monkeypatch.setattr(relay, "RESPONSE_S_MAX", 0.5)
    (node, origin), credentials = site, set()

    class Api(BaseHTTPRequestHandler):
        def do_OPTIONS(self, status: int = 200, **headers: str) -> None:
            self.send_response(status)
            allowed = {"origin": origin, "credentials": "true", "headers": "authorization"}
            headers |= {f"access-control-allow-{name}": value for name, value in allowed.items()}
            for header in headers.items():
                self.send_header(*header)
            self.end_headers()

        def do_GET(self) -> None:
            credentials.add((self.headers["cookie"], self.headers["authorization"]))
            response = node.relay(sent.invocation_id, self.headers)
            self.do_OPTIONS(response.status, **response.headers)
            if "last-event-id=0-1-" in self.path:
                has_resumed.set()
            self.wfile.writelines(response)

    read = """async ([source, address]) => {
        const { StreamClient } = await import(`data:text/javascript,${encodeURIComponent(source)}`);
        document.cookie = "user=ada";
        const options = { credentials: "include", headers: { Authorization: "Bearer t" } };
        window.stream = new StreamClient(address, () => {}, options);
    }"""
    sent = node.client.service_send(talk, None)
    with ThreadingHTTPServer((HOST, 0), Api) as api, browser.new_page() as page:
        threading.Thread(target=api.serve_forever, daemon=True).start()
        page.goto(f"{origin}/version")
        page.evaluate(read, [stream_client(), f"http://{HOST}:{api.server_port}/"])
        page.wait_for_function("stream.end")
        assert page.evaluate("stream.text('answer')") == "ab"
        api.shutdown()
    assert credentials == {("user=ada", "Bearer t")}
