"""Reads and writes the logouts in the metadata store, for `ui.login`.

Each check reads the store, so a logout holds at once. The web UI must also work while the store has
no majority. A node then uses what it has read last. If that is old, or it has read nothing yet, it
may have missed a logout, and accepts only newer logins.
"""

from __future__ import annotations

import asyncio
from typing import Final

from restate_node.cluster.metadata.client import MetadataClient
from restate_node.cluster.metadata.errors import MetadataError
from restate_node.protocol.access.logouts import Logouts
from restate_node.runtime.ports import Clock
from restate_node.wire.metadata_keys import LOGOUTS_KEY
from restate_node.wire.storage_codec import CodecError, decode_shape, encode_shape

READ_S_MAX: Final = 1.0
WRITE_S_MAX: Final = 5.0
RETRY_MS: Final = 2000
"""The pause after a failed read, so that not each request waits for the store."""
STALE_MS_MAX: Final = 30_000
"""How long the last read is trusted. An election of the metadata servers takes less."""


class LogoutStore:
    """One node's view of the logouts."""

    def __init__(self, metadata: MetadataClient, clock: Clock) -> None:
        self._metadata = metadata
        self._clock = clock
        self._read_at_ms = self._retry_at_ms = clock.unix_ms()
        self._known = Logouts(others_ms=self._read_at_ms)

    async def ended_ms(self, user: str) -> int:
        """The time up to which the user's logins have ended, or may have."""
        now_ms = self._clock.unix_ms()
        if not 0 < self._retry_at_ms - now_ms <= RETRY_MS:
            try:
                async with asyncio.timeout(READ_S_MAX):
                    found = await self._metadata.get(LOGOUTS_KEY)
                self._known, self._read_at_ms = _decoded(found and found.data), now_ms
            except (MetadataError, TimeoutError, CodecError):
                self._retry_at_ms = self._clock.unix_ms() + RETRY_MS
        is_stale = now_ms - self._read_at_ms > STALE_MS_MAX
        return max(self._known.ended_ms(user), self._read_at_ms if is_stale else -1)

    async def log_out(self, user: str, at_ms: int) -> None:
        """End the user's logins up to that time. Raises MetadataError, CodecError."""

        def edit(stored: bytes | None) -> bytes:
            return encode_shape(_decoded(stored).with_logout(user, at_ms))

        self._known = self._known.with_logout(user, at_ms)
        await self._metadata.update(LOGOUTS_KEY, edit, timeout_s=WRITE_S_MAX)


def _decoded(stored: bytes | None) -> Logouts:
    return Logouts() if stored is None else decode_shape(stored, Logouts)
