"""Opens a node on the running loop, for both forms of the block."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Callable
from contextlib import asynccontextmanager, nullcontext
from dataclasses import dataclass, replace

from restate_node.application.attempts import Handlers
from restate_node.application.client import LinkedIngress, sdk_client
from restate_node.application.dialer import Dialer
from restate_node.application.kept_link import KeptLink
from restate_node.application.loop_hooks import LoopHooks
from restate_node.application.node import EmbeddedNode
from restate_node.application.program_end import known_to_signals


@dataclass(frozen=True, slots=True)
class Opening:
    """All that a process needs to join a node."""

    new_dialer: Callable[[], Dialer]
    application: object
    """Its codec applies to the calls, too."""
    handlers: Handlers | None
    """None: the process only calls."""
    destination: object
    """Equal for the openings of one directory, or of one application in one cluster."""

    def in_own_thread(self) -> Opening:
        """The same, on a loop that the application does not use."""
        handlers = self.handlers and replace(self.handlers, has_own_threads=True)
        return replace(self, handlers=handlers)

    @asynccontextmanager
    async def opened(self) -> AsyncGenerator[tuple[KeptLink, EmbeddedNode]]:
        """Be linked within the block. Raises EmbeddingError."""
        link = KeptLink(self.new_dialer(), self.handlers)
        try:
            ingress = LinkedIngress(link)
            node = EmbeddedNode(link, ingress, await sdk_client(ingress, self.application))
            with known_to_signals(link), LoopHooks.installed() if self.handlers else nullcontext():
                await link.open()
                try:
                    yield link, node
                finally:
                    await link.leave()
        finally:
            await link.close()
