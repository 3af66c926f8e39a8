"""Services of Restate's SDK, in a thread of the test run."""

from __future__ import annotations

import asyncio
import threading
from typing import Any

import restate
from hypercorn.asyncio import serve
from hypercorn.config import Config

from tests.process.node_processes import HOST, free_ports


def serve_here(*services: restate.Service | restate.VirtualObject) -> str:
    """Where they listen; they serve until the tests end."""
    return serve_application(restate.app(services))


def serve_application(application: Any) -> str:
    """The same for any ASGI application."""
    config, (port,) = Config(), free_ports(1)
    config.bind, config.loglevel = [f"{HOST}:{port}"], "ERROR"
    serving = serve(application, config, shutdown_trigger=asyncio.Event().wait)
    threading.Thread(target=asyncio.run, args=(serving,), daemon=True).start()
    return f"http://{HOST}:{port}"
