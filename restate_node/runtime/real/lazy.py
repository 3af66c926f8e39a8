"""Lazy loading for the parts that calls do not need: gRPC, metrics, admin API and web UI.

Their modules take a fifth of the start. So each is imported when its first request arrives, or
else when the node serves. A thread imports them, and the loop keeps running.
"""

from __future__ import annotations

import sys
from collections.abc import Callable
from functools import partial
from importlib import import_module
from typing import Generic, TypeVar

from restate_node.runtime.asgi import AsgiApplication, Receive, Scope, Send
from restate_node.runtime.real.threads import finish_in_thread

Part = TypeVar("Part")


async def import_in_thread(module: str) -> None:
    await finish_in_thread(partial(import_module, module))


class Lazy(Generic[Part]):
    """A component that is built once, on first use. `build` imports its module."""

    def __init__(self, module: str, build: Callable[[], Part]) -> None:
        self._module = module
        self._build = build
        self._part = build() if module in sys.modules else None

    async def get(self) -> Part:
        """Return the part; the first call imports its module and builds it. Cancellation-safe."""
        if self._part is None:
            await import_in_thread(self._module)
        if self._part is None:  # Another caller may have built it meanwhile.
            self._part = self._build()
        return self._part


class LazyApplication(Lazy[AsgiApplication]):
    """An ASGI application that is built for its first request."""

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        application = await self.get()
        await application(scope, receive, send)
