"""The rule book in the metadata store.

Frames between nodes do not announce its version. Readers ask the store instead, and fetch the book
only if its version has changed.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import TypeVar

from restate_node.cluster.metadata.client import MetadataClient
from restate_node.runtime.watch import Watch
from restate_node.types.execution.rules import RuleBook
from restate_node.wire.metadata_keys import RULE_BOOK_KEY
from restate_node.wire.storage_codec import decode_shape, encode_shape

Result = TypeVar("Result")


class RuleStore:
    """Reads and edits the book. Methods raise MetadataError and CodecError, and are cancel-safe."""

    def __init__(self, client: MetadataClient) -> None:
        self._client = client
        self._reading = asyncio.Lock()
        self.last_read = Watch(RuleBook())

    async def read(self) -> RuleBook:
        """The book with every change that was acknowledged before."""
        version = await self._client.get_version(RULE_BOOK_KEY) or 0
        async with self._reading:
            if version != self.last_read.value.version:
                found = await self._client.get(RULE_BOOK_KEY)
                self.last_read.set(_decode(None if found is None else found.data))
        return self.last_read.value

    async def change(
        self, edit: Callable[[RuleBook], tuple[RuleBook, Result]]
    ) -> tuple[RuleBook, Result]:
        """Store an edit, and return its result. The edit runs again if another node was faster."""
        edits: list[tuple[RuleBook, Result]] = []

        def edit_blob(blob: bytes | None) -> bytes | None:
            old = _decode(blob)
            new, result = edit(old)
            edits[:] = [(new, result)]
            return None if new is old else encode_shape(new)

        await self._client.update(RULE_BOOK_KEY, edit_blob)
        return edits[0]


def _decode(blob: bytes | None) -> RuleBook:
    return RuleBook() if blob is None else decode_shape(blob, RuleBook)
