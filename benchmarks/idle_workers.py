"""`python -m benchmarks.idle_workers`: what connected workers without work cost a node.

The workers run in this process: on links, and then on tunnels of the SDK. Each
kind gets a new node, which is measured with one worker and with all.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import resource
import sys
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager, closing
from importlib import import_module
from pathlib import Path
from typing import Any, Final
from urllib.parse import urlsplit

import msgspec
import restate
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

from benchmarks.append.world import WorldFailed
from benchmarks.calls.idle import measure_idle
from benchmarks.calls.local_nodes import READY_WITHIN_S
from benchmarks.calls.worker_nodes import WorkerNodes
from benchmarks.common.markdown import figure, markdown_table
from benchmarks.common.workplace import workplace
from restate_node import __version__
from restate_node.runtime.link.connection import PING_FRAME, LinkConnection
from restate_node.runtime.link.requests import ask
from restate_node.runtime.link.stream import LinkStream
from restate_node.runtime.real.loop import run
from restate_node.types.workers.link import JOIN, MAGIC, PING_S, SERVE, JoinRequest, ServeRequest

PARTITIONS: Final = 4
MANIFEST: Final = {
    "protocolMode": "BIDI_STREAM",
    "minProtocolVersion": 5,
    "maxProtocolVersion": 5,
    "services": [{"name": "Idle", "ty": "SERVICE", "handlers": [{"name": "nothing"}]}],
}

service = restate.Service("Idle")


@service.handler()
async def nothing(_: restate.Context) -> None:
    pass


def _answer_discovery(_: LinkConnection, stream: LinkStream) -> None:
    stream.start(200, [("content-type", "application/vnd.restate.endpointmanifest.v1+json")])
    stream.send(json.dumps(MANIFEST).encode(), is_last=True)


@asynccontextmanager
async def _link(url: str, _: str) -> AsyncIterator[None]:
    """Send what `restate_node.connect` sends. That has a thread for each link, and a thousand
    threads in one process would overload the machine.
    """
    loop, address = asyncio.get_running_loop(), urlsplit(url)
    transport, link = await loop.create_connection(
        lambda: LinkConnection(_answer_discovery), address.hostname or "", address.port or 0
    )

    def ping() -> None:
        if link.is_open:
            transport.write(PING_FRAME)
            loop.call_later(PING_S, ping)

    with closing(link):
        transport.write(MAGIC)
        for path, document in (
            (JOIN, JoinRequest(__version__, "idle")),
            (SERVE, ServeRequest("v1")),
        ):
            answer = await ask(link, "POST", path, (), msgspec.json.encode(document))
            if answer.status != 200:
                raise WorldFailed(answer.text)
        ping()
        yield


@asynccontextmanager
async def _tunnel(url: str, key: str) -> AsyncIterator[None]:
    internal = import_module("restate._internal")  # Only this module takes an address.
    options = internal.TunnelEngineOptions.resolve(name="idle-v1", key=key, servers=[url])
    engine = internal.TunnelEngine(restate.app([service]), options)
    try:
        await asyncio.wait_for(engine.ready(), READY_WITHIN_S)
        yield
    finally:
        await engine.shutdown(0)


KINDS: Final[dict[str, Callable[[str, str], AbstractAsyncContextManager[Any]]]] = {
    "links": _link,
    "tunnels": _tunnel,
}


def _nodes(home: Path) -> WorkerNodes:
    key, file = Ed25519PrivateKey.generate(), home / "signing.pem"
    file.write_bytes(key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()))
    tables = f"[worker.invoker]\nrequest-identity-private-key-pem-file = {json.dumps(str(file))}"
    return WorkerNodes(home, PARTITIONS, tables=tables)


async def _connect_key(nodes: WorkerNodes, home: Path) -> str:
    (file := home / "token").write_text("unused", encoding="utf-8")
    options = "--domain", "restate.invalid", "--token-file", str(file)
    if not (printed := await nodes.ctl("workers", "key", "idle", *options)):
        raise WorldFailed("restatectl prints no key")
    return printed["connect_key"]


async def _measure(kind: str, count: int, seconds: float) -> dict[str, str]:
    async with AsyncExitStack() as stack:
        home = stack.enter_context(workplace("idle-workers", None, keep=False))
        nodes = _nodes(home)
        nodes.start()
        stack.push_async_callback(nodes.stop)
        await nodes.logged(b" serving ")
        key = await _connect_key(nodes, home)
        await stack.enter_async_context(KINDS[kind](nodes.url, key))
        one = await measure_idle(nodes.process_ids, seconds)
        for _ in range(count - 1):
            await stack.enter_async_context(KINDS[kind](nodes.url, key))
        many = await measure_idle(nodes.process_ids, seconds)
        print(f"{kind}: with one: {one}; with all: {many}", file=sys.stderr)
        log = nodes.log(nodes.places[0]).read_bytes()
        if log.count(b"worker connected") != count or b"worker has left" in log:
            raise WorldFailed(f"not all of the {kind} have stayed connected")
    return {
        "workers": f"{count:,} {kind}",
        "node with one, MB": figure(one.resident_mb),
        "with all, MB": figure(many.resident_mb),
        "node with one, % of a core": figure(one.processor_percent),
        "with all, % of a core": figure(many.processor_percent),
    }


def main(argv: Sequence[str] | None = None) -> int:
    """Entry point; returns the exit code."""
    parser = argparse.ArgumentParser(
        prog="python -m benchmarks.idle_workers",
        description="Measures memory and CPU time of a node with idle workers.",
    )
    parser.add_argument("--workers", type=int, default=1000, help="(1000)")
    parser.add_argument("--seconds", type=float, default=15, help="of one measurement (15)")
    arguments = parser.parse_args(argv)
    if min(arguments.workers, arguments.seconds) <= 0:
        parser.error("--workers and --seconds must be above 0")
    _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
    try:
        rows = [run(_measure(kind, arguments.workers, arguments.seconds)) for kind in KINDS]
    except (WorldFailed, OSError) as error:
        print(
            f"idle workers benchmark: {str(error) or 'a worker did not connect'}", file=sys.stderr
        )
        return 1
    print(markdown_table(rows))
    return 0


if __name__ == "__main__":
    sys.exit(main())
