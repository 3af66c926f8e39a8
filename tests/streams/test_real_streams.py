"""Streams with real nodes: behind nginx, with tokens, from TypeScript, upgraded and restored."""

from __future__ import annotations

import json
import os
import re
import shutil
import subprocess
import sys
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from functools import partial
from http.client import HTTPException
from pathlib import Path
from socket import create_connection
from urllib.error import HTTPError
from urllib.request import Request, urlopen

import pytest
import restate

import restate_node
from restate_node.types.execution.streams import EventParser, StreamEvent
from tests.access.guarded_node import ENTRIES, entry, running, token, write_tokens
from tests.conventions.sources import ROOT
from tests.manual.test_typescript_page import node_js
from tests.ports import HOST, free_ports
from tests.prerequisites import require
from tests.process.node_processes import NodeProcess, end, eventually, guarded, http
from tests.streams.readers import text_of
from tests.web_ui.shop import WITHIN_S, cluster, register, send

pytestmark = [pytest.mark.process, pytest.mark.slow]

NGINX = """
daemon off; master_process off; pid pid; events {{}}
http {{
    access_log off; {temporary}
    upstream nodes {{ {servers} }}
    server {{ listen {address}; location / {{ proxy_pass http://nodes; }} }}
}}
"""
TYPESCRIPT = """
import * as restate from "@restatedev/restate-sdk";
import { runStreaming } from "./stream.mts";

let attempts = 0;
const [written, stored] = [Promise.withResolvers(), Promise.withResolvers()];
async function ask(ctx) {
  await runStreaming(ctx, "answer", (write) => write("first\\n"));
  const answer = runStreaming(ctx, "answer", async (write) => {
    await write(`attempt ${++attempts}`);
    written.resolve();
    await stored.promise;
    if (attempts === 1) throw new Error("planned");
    return attempts;
  });
  const other = runStreaming(ctx, "answer", (write) => written.promise.then(() => write("other ")));
  await restate.RestatePromise.race([answer, other]);
  stored.resolve();
  return await answer;
}
restate.serve({ services: [restate.service({ name: "Teller", handlers: { ask } })], port: PORT });
"""
SLIM = """
import asyncio, sys
from hypercorn.asyncio import serve
from hypercorn.config import Config

class Slim:
    def find_spec(self, name, *_):
        if name.partition(".")[0] not in {*sys.stdlib_module_names, "restate", "restate_node"}:
            raise ModuleNotFoundError(name, name=name)

sys.meta_path.insert(0, Slim())
import restate_node, restate

teller, attempts = restate.Service("Teller"), []

@teller.handler()
async def ask(ctx: restate.Context) -> None:
    written, stored = asyncio.Event(), asyncio.Event()

    async def fail_late() -> None:
        if len(attempts) == 1:
            async with restate_node.stream(ctx, "lost") as out:
                await out.write("x")
            written.set()
            await stored.wait()
            raise ValueError("planned")

    def tell() -> None:
        with restate_node.stream(ctx, "answer") as out:
            out.write("a")

    async def wait() -> None:
        await written.wait()

    attempts.append(None)
    late = ctx.run_typed("late", fail_late)
    await restate.wait_completed(late, ctx.run_typed("other", wait))
    stored.set()
    await late
    await ctx.run_typed("tell", tell)

config = Config()
config.bind = sys.argv[1:]
asyncio.run(serve(restate.app([teller]), config))
"""
"""A service that can import only the standard library, the SDK and this package."""


@contextmanager
def process(command: Sequence[str], port: int, directory: Path = ROOT) -> Iterator[None]:
    """It listens within the block, and is then killed."""

    def listens() -> bool:
        with suppress(OSError), create_connection((HOST, port)):
            return True
        return False

    with subprocess.Popen(guarded(command), cwd=directory) as child:
        try:
            eventually(listens, WITHIN_S, command[0])
            yield
        finally:
            child.kill()


@contextmanager
def nginx(directory: Path, port: int, *upstream_ports: int) -> Iterator[None]:
    """It has no settings but `proxy_pass`."""
    require("nginx")
    program = str(shutil.which("nginx"))
    kinds = ("client_body", "proxy", "fastcgi", "uwsgi", "scgi")
    settings = NGINX.format(
        temporary=" ".join(f"{kind}_temp_path {kind};" for kind in kinds),
        servers=" ".join(f"server {HOST}:{one};" for one in upstream_ports),
        address=f"{HOST}:{port}",
    )
    (directory / "nginx.conf").write_text(settings)
    with process([program, "-p", str(directory), "-c", "nginx.conf", "-e", "stderr"], port):
        yield


def read_on(url: str, events: list[StreamEvent], **headers: str) -> bool:
    """Add the events of one connection. True once the end is among them."""
    parser, resume = EventParser(), {"last-event-id": events[-1].id} if events else {}
    with (
        suppress(OSError, HTTPException),
        urlopen(Request(url, headers=headers | resume), timeout=WITHIN_S) as response,
    ):
        while data := response.read1():
            events += parser.receive(data)
    return bool(events) and events[-1].kind == "end"


def test_readers_behind_nginx_outlast_leaders_and_writers(tmp_path: Path) -> None:
    """Goal: the invariant on three real nodes. How: kill the service, and then two nodes in
    turn, each while twelve new answers are in mid-sentence.
    """
    port, service_port = free_ports(2)
    service = ["python", "-m", "tests.streams.teller_service", str(service_port)]
    readers: list[list[StreamEvent]] = []
    with cluster(tmp_path, 3) as nodes, ThreadPoolExecutor(36) as threads:

        def begin_answers() -> None:
            for _ in range(12):
                url = f"http://{HOST}:{port}/restate/invocation/{send(nodes[0], 'Teller/ask')}"
                readers.append(events := [])
                read = partial(read_on, f"{url}/stream", events)
                threads.submit(eventually, read, 3 * WITHIN_S, "the end")
            eventually(lambda: all(readers), WITHIN_S, "first words", nodes)
            assert readers[-1][-1].kind != "end", "nginx has gathered the events"

        with nginx(tmp_path, port, *(node.ingress_port for node in nodes)):
            with process(service, service_port):
                register(nodes[0], f"http://{HOST}:{service_port}")
                begin_answers()
            with process(service, service_port):
                for node in nodes[1:]:
                    begin_answers()
                    node.kill()
                    node.start().wait_ready()
                threads.shutdown()
    assert [text_of(events) for events in readers] == [
        events[-1].data["output"] for events in readers
    ]
    assert any(event.kind == "reset" for events in readers for event in events)


def test_tokens_and_signed_addresses(tmp_path: Path) -> None:
    """Goal: a worker writes with the role serve, and reading needs a right or a signature."""
    story, (port,) = restate.Workflow("Story"), free_ports(1)

    @story.main()
    async def run(ctx: restate.WorkflowContext) -> None:
        def tell() -> None:
            with restate_node.stream(ctx, "answer") as out:
                out.write("a")
                out.write("b")

        await ctx.run_typed("tell", tell)

    tokens = (*ENTRIES, entry("worker", "serve"), entry("narrow", "invoke", services=("Other",)))
    lines = write_tokens(tmp_path, tokens), 'auth.mode = "require"', f"workers.bind-port = {port}"
    connect = partial(restate_node.connect, address=f"http://{HOST}:{port}", name="story")
    with (
        running(tmp_path, *lines) as node,
        connect(restate.app([story]), version="1", token=token("worker")),
        connect(None, token=token("invoke")) as caller,
    ):

        def status(path: str, name: str = "", method: str = "GET", **headers: str) -> int:
            headers |= {"authorization": f"Bearer {token(name)}"} if name else {}
            try:
                with urlopen(Request(node.ingress + path, headers=headers, method=method)) as got:
                    return got.status
            except HTTPError as error:
                with error:
                    return error.code

        by_key = "/restate/workflow/Story/k/stream"
        signed = caller.request("POST", f"{by_key}-address")["path"]
        expired = caller.request("POST", f"{by_key}-address?expires-in=1ms")["path"]
        with urlopen(node.ingress + signed) as early:
            invocation = caller.client.workflow_send(run, "k", None).invocation_id
            events = EventParser().receive(early.read())
        assert events == list(caller.stream(invocation)) and text_of(events) == {"answer": "ab"}
        assert next(caller.stream(invocation, after=events[0].id)) == events[1]
        for path in (by_key, f"/restate/invocation/{invocation}/stream"):
            for suffix, method in (("", "GET"), ("-address", "POST")):
                names = ("", "worker", "narrow", "invoke")
                assert [status(path + suffix, one, method) for one in names] == [401, 403, 403, 200]
        other = caller.request("POST", "/restate/workflow/Story/other/stream-address")["path"]
        borrowed = f"{signed.rpartition('/')[0]}/{other.rpartition('/')[2]}"
        assert [status(path) for path in (expired, signed[:-1], borrowed)] == [403] * 3
        ids = ("nonsense", "0-0-00000000", events[-1].id)
        assert [status(signed, **{"last-event-id": one}) for one in ids] == [400, 200, 204]
        assert status(f"{by_key}-address?expires-in=31d", "invoke", "POST") == 400


@pytest.mark.needs("npm")
def test_the_typescript_writer_of_the_manual(tmp_path: Path) -> None:
    """Goal: a retry replaces only its own text. How: three steps share a part and a name, and one
    fails after the results of the others.
    """
    page, (port,) = (ROOT / "docs/building/stream-protocol.md").read_text("utf-8"), free_ports(1)
    (tmp_path / "stream.mts").write_text(*re.findall(r"```ts\n(.*?)```", page, re.DOTALL))
    (tmp_path / "teller.mts").write_text(TYPESCRIPT.replace("PORT", str(port)))
    variables = os.environ | {"PATH": node_js(tmp_path / "programs")}
    install = ["npm", "install", "--silent", "--prefix", ".", "@restatedev/restate-sdk"]
    subprocess.run(install, cwd=tmp_path, env=variables, check=True, timeout=300)
    service = [str(tmp_path / "programs" / "node"), "teller.mts"]
    with cluster(tmp_path, 1) as [node], process(service, port, tmp_path):
        register(node, f"http://{HOST}:{port}")
        url, events = f"{node.ingress}/restate/invocation/{send(node, 'Teller/ask')}", []
        assert read_on(f"{url}/stream", events)
        assert text_of(events) == {"answer": "first\nother attempt 2"}
        assert json.loads(http(f"{url}/attach")[1]) == 2


@contextmanager
def teller_at(node: NodeProcess) -> Iterator[None]:
    (port,) = free_ports(1)
    with process(["python", "-m", "tests.streams.teller_service", str(port)], port):
        register(node, f"http://{HOST}:{port}")
        yield


def stream_url(node: NodeProcess, invocation: str) -> str:
    return f"{node.ingress}/restate/invocation/{invocation}/stream"


def read_all(node: NodeProcess, invocation: str) -> list[StreamEvent]:
    events: list[StreamEvent] = []
    eventually(partial(read_on, stream_url(node, invocation), events), WITHIN_S, "the end", [node])
    return events


def test_a_service_with_only_the_sdk(tmp_path: Path) -> None:
    """Goal: it needs no other package, and its very first attempt numbers its steps. How: a step
    fails after the result of another one, and its retry writes nothing.
    """
    (port,) = free_ports(1)
    service = [sys.executable, "-c", SLIM, f"{HOST}:{port}"]
    with cluster(tmp_path, 1) as [node], process(service, port):
        register(node, f"http://{HOST}:{port}")
        events = read_all(node, send(node, "Teller/ask"))
    assert (text_of(events), events[-1].data["status"]) == ({"answer": "a"}, "succeeded")


def test_a_restore_has_the_streams(tmp_path: Path) -> None:
    """Goal: an ended stream is whole, and an open one goes on. How: a backup in mid-sentence,
    restored to more partitions.
    """
    url, new = (tmp_path / "backup").as_uri(), NodeProcess(tmp_path, "new")
    new.keys = ['cluster-name = "shop"', "auto-provision = false"]
    with cluster(tmp_path, 1, f'backup.destination = "{url}"') as [old], teller_at(old):
        before = read_all(old, ended := send(old, "Teller/ask"))
        with urlopen(Request(f"{stream_url(old, ended)}-address", method="POST")) as answer:
            signed = json.load(answer)["path"]
        running = send(old, "Teller/ask")
        old.ctl_json("backup", "create")
        old.kill()
        try:
            restore = partial(new.start().ctl, "restore", "--from", url, "-n", "4")
            eventually(lambda: restore().code == 0, WITHIN_S, "the restore", [new])
            assert new.ctl("release").code == 0
            assert text_of(read_all(new.wait_ready(), ended)) == text_of(before)
            events = read_all(new, running)
            assert text_of(events) == events[-1].data["output"]
            resumed = before[:5]
            assert read_on(new.ingress + signed, resumed) and text_of(resumed) == text_of(before)
        finally:
            end([new])
