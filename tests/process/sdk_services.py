"""Services of Restate's SDK, in a thread of the test run."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import restate
from hypercorn.asyncio import serve
from hypercorn.config import Config

from restate_node.runtime.real.sockets.listen_address import ListenAddress
from tests.ports import free_ports
from tests.process.node_processes import HOST


def serve_here(*services: restate.Service | restate.VirtualObject) -> str:
    """Where they listen; they serve until the tests end."""
    return serve_application(restate.app(services))


def serve_application(application: Any, host: str = HOST) -> str:
    """The same for any ASGI application."""
    config, address = Config(), ListenAddress(host, *free_ports(1))
    config.bind, config.loglevel = [str(address)], "ERROR"
    serving = serve(application, config, shutdown_trigger=asyncio.Event().wait)
    threading.Thread(target=asyncio.run, args=(serving,), daemon=True).start()
    return f"http://{address}"


@contextmanager
def serving(*services: restate.Service | restate.VirtualObject) -> Iterator[str]:
    """The same, for services that listen during the block only."""
    config, (port,), stop = Config(), free_ports(1), threading.Event()
    config.bind, config.loglevel, config.graceful_timeout = [f"{HOST}:{port}"], "CRITICAL", 0
    work = serve(
        restate.app(services), config, shutdown_trigger=lambda: asyncio.to_thread(stop.wait)
    )
    thread = threading.Thread(target=asyncio.run, args=(work,), daemon=True)
    thread.start()
    try:
        yield f"http://{HOST}:{port}"
    finally:
        stop.set()
        thread.join()
