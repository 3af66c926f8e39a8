"""Signed addresses, at which a browser reads one stream without a token until they expire.

    /restate/streams/inv_1…/1767225600000.9f3c…          the expiry, and the signature

The first node that needs the key draws it, and keeps it in the metadata store for all others.
"""

from __future__ import annotations

import asyncio
import hmac
from collections.abc import Callable
from typing import Final

import msgspec

from restate_node.cluster.metadata.client import MetadataClient
from restate_node.cluster.metadata.errors import MetadataError
from restate_node.roles.http_ingress.responses import IngressError
from restate_node.runtime.ports import Clock
from restate_node.types.execution.invocations import RawInvocationId, id_text
from restate_node.types.execution.streams import ADDRESSES
from restate_node.wire.metadata_keys import STREAM_SIGNING_KEY
from restate_node.wire.storage_codec import decode_shape, encode_shape

KEY_BYTES: Final = 32
SIGNATURE_BYTES: Final = 16
KEY_TIMEOUT_S: Final = 10.0


class _StoredKey(msgspec.Struct):
    version: int
    key: str


class StreamUrlSigner:
    """Makes and checks addresses. Its methods raise IngressError."""

    def __init__(
        self, metadata: MetadataClient, clock: Clock, secret_bytes: Callable[[int], bytes]
    ) -> None:
        self._metadata = metadata
        self._clock = clock
        self._secret_bytes = secret_bytes
        self._reading = asyncio.Lock()
        self._key: bytes | None = None

    async def sign(self, invocation: RawInvocationId, valid_ms: int) -> tuple[str, int]:
        """Sign an address for the invocation's stream. Returns the path, and when it expires."""
        expires_ms = self._clock.unix_ms() + valid_ms
        signature = await self._signature(invocation, str(expires_ms))
        return f"{ADDRESSES}{id_text(invocation)}/{expires_ms}.{signature}", expires_ms

    async def check(self, invocation: RawInvocationId, secret: str) -> None:
        """Raise IngressError unless the secret of a signed address is authentic and unexpired."""
        expiry, _, given = secret.partition(".")
        signature = await self._signature(invocation, expiry)
        if not hmac.compare_digest(given.encode(), signature.encode()):
            raise IngressError(403, "the address has a wrong signature: use it as it was given")
        if int(expiry) <= self._clock.unix_ms():
            raise IngressError(403, "the address has expired: get a new one")

    async def _signature(self, invocation: RawInvocationId, expiry: str) -> str:
        key = self._key or await self._read_key()
        return hmac.digest(key, invocation + expiry.encode(), "sha256")[:SIGNATURE_BYTES].hex()

    async def _read_key(self) -> bytes:
        def create(stored: bytes | None) -> bytes | None:
            if stored is not None:
                return None
            return encode_shape(_StoredKey(1, self._secret_bytes(KEY_BYTES).hex()))

        try:
            async with asyncio.timeout(KEY_TIMEOUT_S), self._reading:
                if self._key is None:
                    stored = await self._metadata.update(STREAM_SIGNING_KEY, create)
                    assert stored is not None, "the key was found or created"
                    self._key = bytes.fromhex(decode_shape(stored, _StoredKey).key)
                return self._key
        except (MetadataError, TimeoutError):
            text = "the key for addresses cannot be read from the metadata store: try again"
            raise IngressError(503, text, ((b"retry-after", b"1"),)) from None
