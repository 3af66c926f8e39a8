"""Opens the embedded node on the running loop, for both forms of the block."""

from __future__ import annotations

from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from dataclasses import dataclass
from pathlib import Path

from restate_node.embedding.client import LinkedIngress, sdk_client
from restate_node.embedding.kept_link import KeptLink
from restate_node.embedding.node import EmbeddedNode
from restate_node.runtime.asgi import AsgiApplication
from restate_node.types.embedding import Joining


@dataclass(frozen=True, slots=True)
class Opening:
    """All that a process needs to join its node."""

    application: AsgiApplication
    directory: Path
    joining: Joining

    @asynccontextmanager
    async def opened(self) -> AsyncGenerator[tuple[KeptLink, EmbeddedNode]]:
        """Run handlers within the block. Raises EmbeddingError."""
        link = KeptLink(self.application, self.directory, self.joining)
        ingress = LinkedIngress(link)
        node = EmbeddedNode(link, ingress, await sdk_client(ingress, self.application))
        await link.open()
        try:
            yield link, node
        finally:
            await link.close()
