"""Decides whether a token or signing key that this node lacks may still be on its way to it.

A client can get a new credential before each node has it. So an unknown one gets a retryable error
for a grace period, which begins when the node first sees it. A revoked one gets no grace period.
Nobody is let in either way.

Used by `protocol.access.keyring`.
"""

from __future__ import annotations

from collections.abc import Iterable
from hashlib import sha256
from math import inf
from typing import Final

CREDENTIALS_MAX: Final = 1024
KEY_FETCH_GRACE_MS: Final = 15_000
"""The grace period of an unknown signing key. By then, the node has asked the OIDC provider again,
or knows that it is down."""
FILE_GRACE_MS: Final = 120_000
"""The grace period of an unknown token. Kubernetes can take over a minute to update a mounted
file."""


def key_digest(key_id: str | None) -> bytes:
    """The digest that identifies a signing key, as the hash of a token identifies the token."""
    return sha256(f"key {key_id!a}".encode()).digest()


class UnknownCredentialCache:
    """Remembers the unknown credentials of one process, by digest. It outlives the keyrings."""

    def __init__(self) -> None:
        self._known = frozenset[bytes]()
        self._since_ms: dict[bytes, float] = {}

    def set_known(self, digests: Iterable[bytes]) -> None:
        """Set the credentials that the node has now. Any that it no longer has count as revoked."""
        known = frozenset(digests)
        for revoked in sorted(self._known - known):
            self._remember(revoked, -inf)
        self._known = known

    def may_arrive(self, digest: bytes, now_ms: int, grace_ms: float) -> bool:
        """Whether the grace period of this unknown credential still lasts."""
        if not grace_ms:
            return False
        if digest not in self._since_ms:
            self._remember(digest, now_ms)
        return now_ms - self._since_ms[digest] < grace_ms

    def _remember(self, digest: bytes, since_ms: float) -> None:
        self._since_ms[digest] = since_ms
        if len(self._since_ms) > CREDENTIALS_MAX:
            del self._since_ms[next(iter(self._since_ms))]
