"""Applications that no call needs: gRPC, and the admin API with the page.

Their libraries take a sixth of the start. So each is imported when its first request arrives, or
else when the node serves. A thread imports them, and the loop keeps running.
"""

from __future__ import annotations

import sys
from collections.abc import Callable
from functools import partial
from importlib import import_module

from restate_node.runtime.asgi import AsgiApplication, Receive, Scope, Send
from restate_node.runtime.real.threads import finish_in_thread


async def import_in_thread(module: str) -> None:
    await finish_in_thread(partial(import_module, module))


class LateApplication:
    """An ASGI application that is built for its first request. `build` imports the module."""

    def __init__(self, module: str, build: Callable[[], AsgiApplication]) -> None:
        self._module = module
        self._build = build
        self._application = build() if module in sys.modules else None

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if self._application is None:
            await import_in_thread(self._module)
            self._application = self._application or self._build()
        await self._application(scope, receive, send)
