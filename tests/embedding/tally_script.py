"""Programs that embed a node: `python -m tests.embedding.tally_script NAME DIRECTORY`."""

from __future__ import annotations

import asyncio
import gc
import logging
import os
import signal
import socket
import subprocess
import sys
import threading
from contextlib import suppress
from pathlib import Path

import restate

import restate_node
from tests.embedding import tally_app as handlers
from tests.embedding.tally_app import gates, new_app
from tests.waiting import until


async def stepping(directory: str) -> None:
    """Has no handler for SIGTERM. Its step ends when it reads a line."""
    async with restate_node.embedded(new_app(), directory) as node:
        await node.client.service_send(handlers.once, "signalled")
        await until(lambda: "signalled" in gates)
        asyncio.get_running_loop().add_reader(0, gates["signalled"].set)
        print("in a step", flush=True)
        await asyncio.Event().wait()


async def blocked(directory: str) -> None:
    """Blocks its loop."""
    async with restate_node.embedded(new_app(), directory):
        print("joined", flush=True)
        threading.Event().wait()


def plain(directory: str) -> None:
    """Has no loop. Prints what embedding has loaded, and whether it has changed the process."""

    def settings() -> object:
        handled = [signal.getsignal(number) for number in signal.valid_signals()]
        return handled, gc.get_threshold(), gc.isenabled(), logging.root.handlers[:]

    app, before, modules = new_app(), settings(), set(sys.modules)
    with restate_node.embedded(app, directory) as node:
        node.client.service_send(handlers.relay, "plain")
        node.idle()
        print(node.client.object_call(handlers.items, "plain", None))
    loaded = {name.partition(".")[0] for name in sys.modules.keys() - modules}
    ours = {name.split(".")[1] for name in sys.modules if name.startswith("restate_node.")}
    print(sorted(loaded - sys.stdlib_module_names), sorted(ours), settings() == before, sep="\n")


def forking(directory: str) -> None:
    """Forks a child that calls, and one that only stays."""
    node = restate_node.embedded(new_app(), directory).start()
    if (child := os.fork()) == 0:
        print("child", node.client.object_call(handlers.add, "forked", "child"), flush=True)
        node.close()
        os._exit(0)
    os.waitpid(child, 0)
    if os.fork() != 0:
        print("parent", node.client.object_call(handlers.add, "forked", "parent"), flush=True)
    threading.Event().wait()


def pooled_app(began: threading.Event) -> object:
    """Its handler needs a pool of threads when the main thread has ended."""
    pooled = restate.Service("Pooled")

    def step() -> None:
        began.set()
        threading.Event().wait(0.3)
        print("pool is open", flush=True)

    @pooled.handler()
    async def use(ctx: restate.Context) -> None:
        await ctx.run_typed("step", step)

    return restate.app([pooled])


def ending(directory: str) -> None:
    """Its main thread ends during a step."""
    node = restate_node.embedded(pooled_app(began := threading.Event()), directory).start()
    node.request("POST", "/Pooled/use/send")
    began.wait()


def carried_on(directory: str) -> None:
    """Another thread makes a call after the end of the main thread."""
    node = restate_node.embedded(pooled_app(threading.Event()), directory).start()
    threading.Timer(0.3, node.request, ["POST", "/Pooled/use"]).start()


def moving(directory: str) -> None:
    """Needs namespaces of its own: it changes the name of the host, and the disk."""
    from restate_node.embedding import EmbeddingError  # `plain` looks at what these import.
    from tests.embedding.embedded_nodes import node_has_ended

    disk = Path(directory)
    disk.mkdir()
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=200m,mode=700", "none", disk], check=True)

    def add_on(host: str) -> None:
        socket.sethostname(host)
        try:
            with restate_node.embedded(new_app(), disk) as node:
                print(host, node.client.object_call(handlers.add, "moved", host), flush=True)
        except (EmbeddingError, restate.HttpError) as error:
            print(host, error, flush=True)
        asyncio.run(node_has_ended(disk))

    add_on("first")
    with suppress(OSError), (disk / "filler").open("wb") as filler:
        while filler.write(bytes(1 << 20)):
            pass
    add_on("full")
    (disk / "filler").unlink()
    add_on("second")
    subprocess.run(["mount", "-o", "remount,bind,ro", disk], check=True)
    add_on("read-only")


if __name__ == "__main__":
    if coroutine := globals()[sys.argv[1]](sys.argv[2]):
        asyncio.run(coroutine)
