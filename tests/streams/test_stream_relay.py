"""The relay: in virtual time, and in the manual's view for Django under real web servers."""

from __future__ import annotations

import asyncio
import gzip
import re
import subprocess
from pathlib import Path
from random import Random
from urllib.request import Request, urlopen

import pytest
import restate

import restate_node
from restate_node.client.streams.relay import HEARTBEAT_S, RESPONSE_S_MAX
from restate_node.types.execution.invocations import id_text, raw_id
from restate_node.types.execution.stream_encoding import ResponseEncoder
from restate_node.types.execution.streams import HEARTBEAT, EventParser
from tests.conventions.sources import ROOT
from tests.embedding.embedded_nodes import end_node
from tests.ports import HOST, free_ports
from tests.process.node_processes import eventually, guarded, http
from tests.streams.readers import text_of
from tests.streams.test_linked_streams import read, send
from tests.workers.worker_world import WorkerProcess, WorkerWorld, run

PAGE = (ROOT / "docs/building/streams.md").read_text("utf-8")
SITE = """
import restate, restate_node
from django.conf import settings
from django.core.asgi import get_asgi_application
from django.core.handlers.asgi import ASGIRequest
from django.core.wsgi import get_wsgi_application
from django.http import HttpResponse, StreamingHttpResponse
from django.urls import path

chat = restate.Service("Chat")

@chat.handler()
async def ask(ctx):
    async with restate_node.stream(ctx, "answer") as out:
        await out.write("Approve?")
    await ctx.awakeable()[1]

def begin(request):
    return HttpResponse(node.client.service_send(ask, None).invocation_id)

node = restate_node.embedded(restate.app([chat]), "data").start()
middleware = ["django.middleware.gzip.GZipMiddleware"]
settings.configure(ROOT_URLCONF=__name__, ALLOWED_HOSTS=["*"], MIDDLEWARE=middleware)
urlpatterns = [path("", begin), path("<invocation>", events)]
asgi, wsgi = get_asgi_application(), get_wsgi_application()
"""
teller = restate.Service("Teller")


@teller.handler()
async def ask(ctx: restate.Context, text: str) -> None:
    async def tell() -> None:
        async with restate_node.stream(ctx, "answer") as out:
            for word in text.split():
                await (asyncio.sleep(RESPONSE_S_MAX + 5) if word == "." else out.write(f"{word} "))

    await ctx.run_typed("tell", tell)


async def get(caller: WorkerProcess, invocation: str, headers: dict[str, str]) -> tuple[int, bytes]:
    async def respond() -> tuple[int, bytes]:
        relay = await caller.node.relay(invocation, headers)
        return relay.status, b"".join([piece async for piece in relay])

    return await caller.run(respond())


def test_responses_are_short_and_resume() -> None:
    """Goal: heartbeats, an end in time, and each status. How: a long pause between two words."""

    async def story(world: WorkerWorld) -> None:
        await world.cluster()
        caller = await world.connect(restate.app([teller]))
        invocation = await send(caller, "Teller/ask", "a . b")
        status, body = await get(caller, invocation, {})
        events = EventParser().receive(body)
        assert (status, [event.kind for event in events]) == (200, ["status", "chunk"])
        assert body.count(HEARTBEAT) >= RESPONSE_S_MAX / HEARTBEAT_S - 2
        _, body = await get(caller, invocation, {"Last-Event-ID": events[-1].id})
        events += EventParser().receive(body)
        assert text_of(events) == {"answer": "a b "}
        assert await get(caller, invocation, {"Last-Event-ID": events[-1].id}) == (204, b"")
        assert (await get(caller, invocation, {"Last-Event-ID": "\n"}))[0] == 400
        assert (await get(caller, id_text(raw_id(1, 1)), {}))[0] == 404
        world.nodes["node-1"].tasks.request_shutdown("the test stops it")
        await asyncio.sleep(10)
        assert (await get(caller, invocation, {}))[0] == 503

    run(story)


def test_a_late_download_is_in_proportion() -> None:
    """Goal: at most three times the text. How: 5,000 random words, at a relay and an ingress."""
    text = "".join(f"{word} " for word in Random(1).choices(re.findall(r"\w+", PAGE), k=5000))

    async def story(world: WorkerWorld) -> None:
        await world.cluster()
        caller = await world.connect(restate.app([teller]))
        await read(caller, invocation := await send(caller, "Teller/ask", text))
        path, accepted = f"/restate/invocation/{invocation}/stream", {"accept-encoding": "br, gzip"}
        direct = await caller.run(caller.node._ingress.request("GET", path, accepted, b""))
        for body in (direct.content, (await get(caller, invocation, accepted))[1]):
            assert text_of(EventParser().receive(gzip.decompress(body))) == {"answer": text}
            assert len(body) < 3 * len(text)

    run(story)


@pytest.mark.parametrize(
    ("accepted", "is_gzip"), [("", False), ("gzip;q=0.0, br", False), ("GZIP; q=0.05", True)]
)
def test_only_an_accepted_encoding_is_used(accepted: str, is_gzip: bool) -> None:
    """Goal: each reader can decode its response. How: a table."""
    assert ("content-encoding" in ResponseEncoder(accepted, bytes(9000)).headers) == is_gzip


@pytest.mark.slow
@pytest.mark.process
@pytest.mark.parametrize(
    "server", ["gunicorn -b {}:{} web:wsgi", "uvicorn --host {} --port {} web:asgi"]
)
def test_django_streams_and_outlasts_reloads(tmp_path: Path, server: str) -> None:
    """Goal: text comes before the end, and a reader that has left frees its worker. How: read a
    waiting chat four times at one worker, behind compression middleware.
    """
    (view,) = re.findall(r"```python\n(def events.*?)```", PAGE, re.DOTALL)
    (tmp_path / "web.py").write_text(view + SITE)
    (port,) = free_ports(1)
    url = f"http://{HOST}:{port}/"
    with subprocess.Popen(guarded(server.format(HOST, port).split()), cwd=tmp_path) as site:
        try:
            eventually(lambda: http(url)[0] == 200, 60, "the site")
            with urlopen(url) as response:
                url += response.read().decode()
            request = Request(url, headers={"accept-encoding": "gzip"})
            for _ in range(4):
                with urlopen(request, timeout=RESPONSE_S_MAX - 3) as response:
                    assert any(b"Approve?" in line for line in response)
        finally:
            site.terminate()
    asyncio.run(end_node(tmp_path / "data"))
