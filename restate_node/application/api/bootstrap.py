"""Opens a node on the running loop, for both forms of the block."""

from __future__ import annotations

import os
from collections.abc import AsyncGenerator, Awaitable, Callable, Generator
from contextlib import AbstractContextManager, asynccontextmanager, contextmanager, nullcontext
from dataclasses import dataclass, field, replace
from typing import Final

from restate_node.application.api.client import IngressClient, sdk_client
from restate_node.application.api.node import EmbeddedNode
from restate_node.application.connection.dialer import Dialer
from restate_node.application.connection.reconnecting_client import ReconnectingClient
from restate_node.application.host.graceful_shutdown import known_to_signals
from restate_node.application.steps.attempt_runner import HandlerConfig
from restate_node.application.steps.loop_hooks import LoopHooks
from restate_node.application.versions.code_version import CodeVersion

PROCESS_ID_BYTES: Final = 16


@dataclass(frozen=True, slots=True)
class ClientConfig:
    """All that a process needs to join a node."""

    new_dialer: Callable[[], Dialer]
    application: object
    """Its codec applies to the calls, too."""
    handlers: HandlerConfig | None
    """None: the process only calls."""
    destination: object
    """Equal for the openings of one directory, or of one application in one cluster."""
    liveness: Callable[[str], AbstractContextManager[None]] = field(
        default=lambda _: nullcontext(), kw_only=True
    )
    """Shows nodes that the process with this id is alive. See `liveness`."""
    version: CodeVersion | None = field(default=None, kw_only=True)
    """None if the offer of the handlers has it already."""
    is_lazy: bool = False
    request_timeout_s: float | None = None

    def new_link(self) -> ReconnectingClient:
        """To the cluster, each opening is a process of its own, also after a fork."""
        handlers = self.handlers
        if handlers is not None and not handlers.offer.process:
            process = os.urandom(PROCESS_ID_BYTES).hex()
            handlers = replace(handlers, offer=replace(handlers.offer, process=process))
        return ReconnectingClient(self.new_dialer(), handlers, self.request_timeout_s, self.version)

    @asynccontextmanager
    async def opened(
        self,
        link: ReconnectingClient,
        keep_threads: Callable[[ReconnectingClient], Awaitable[None]],
    ) -> AsyncGenerator[EmbeddedNode]:
        """Be linked within the block. `keep_threads` runs if `def` steps outlast the stop timeout.
        Raises EmbeddingError.
        """
        try:
            ingress = IngressClient(link)
            node = EmbeddedNode(link, ingress, await sdk_client(ingress, self.application))
            with known_to_signals(link), self._serving(link) if self.handlers else nullcontext():
                if self.is_lazy:
                    link.open_lazily()
                else:
                    await link.open()
                try:
                    yield node
                finally:
                    await link.leave()
                    await (keep_threads(link) if link.in_threads else link.outlast_threads())
        finally:
            await link.close()

    @contextmanager
    def _serving(self, link: ReconnectingClient) -> Generator[None]:
        with LoopHooks.installed(), self.liveness(link.process):
            yield
