"""The proofs by which two nodes show each other that they know the cluster's secret.

    connecting                     accepting
    Hello with a nonce ──────────▶
                       ◀────────── ChallengeResponse with a nonce, if either side requires it
    ChallengeResponse, Hello ────▶
                       ◀────────── Welcome

Each proof is a code of the secret and both nonces, so it is not valid on another connection. A node
that requires the secret begins with an empty Hello, and sends its identity only after it has
checked the proof of its peer. So a peer without the secret learns nothing. A node that does not
require the secret yet sends its identity at once: it can talk to nodes without a secret, and sends
a proof to those that ask for one.

During a rotation a node has two secrets. The accepting node proves both, and the connecting node
answers with one that they share.

This refuses peers without the secret. It does not protect against changes of the traffic between
nodes: that needs TLS.

Driven by `fabric/incoming.py` and `fabric/outgoing.py`.
"""

from __future__ import annotations

from collections.abc import Iterable
from hmac import compare_digest
from random import Random
from typing import Final

from msgspec.structs import replace

from restate_node.types.cluster.cluster_secret import ClusterSecret
from restate_node.types.messages.fabric import (
    PROTOCOL_VERSION,
    ChallengeResponse,
    HandshakeRejected,
    Hello,
)

NONCE_BYTES: Final = 32
MISSING: Final = "this node requires the cluster-secret, and the other one did not prove it"
WRONG: Final = "the two nodes have different values of cluster-secret"
NONE_HERE: Final = "one node requires the cluster-secret, and the other one has none"


def _nonce(secret: ClusterSecret | None, rng: Random) -> bytes:
    """Draw a nonce.

    It is derived with the secret, because `rng` alone can be predicted from its earlier output.
    """
    return b"" if secret is None else secret.code("nonce", rng.randbytes(NONCE_BYTES))


def _is_among(code: bytes, codes: Iterable[bytes]) -> bool:
    return any(compare_digest(code, one) for one in codes)


class AuthInitiator:
    """The side that sends the Hello."""

    def __init__(self, secret: ClusterSecret | None, rng: Random, greeting: Hello) -> None:
        self._secret = secret
        self._greeting = greeting
        self._nonce = _nonce(secret, rng)
        self._has_seen_proof = False

    def first(self) -> Hello:
        """The first message to send."""
        greeting = self._greeting
        if self._secret is None:
            return greeting
        if self._secret.is_required:
            return Hello(PROTOCOL_VERSION, "", 0, None, greeting.lane, self._nonce)
        return replace(greeting, nonce=self._nonce)

    def answer(self, theirs: ChallengeResponse) -> tuple[ChallengeResponse, Hello] | None:
        """Verify the peer's proof of the secret, and return this node's proof and its Hello.

        None if the peer does not know the secret.
        """
        nonces = self._nonce + theirs.nonce
        for secret in self._secret.accepted if self._secret else ():
            if _is_among(secret.code("accepting", nonces), (theirs.code, theirs.newer_code)):
                self._has_seen_proof = True
                return ChallengeResponse(b"", secret.code("connecting", nonces)), self._greeting
        return None

    def objection(self) -> str | None:
        """Why this node must reject a Welcome. None if it may accept one."""
        is_required = self._secret is not None and self._secret.is_required
        return MISSING if is_required and not self._has_seen_proof else None


class AuthResponder:
    """The side that receives the Hello."""

    def __init__(self, secret: ClusterSecret | None, rng: Random) -> None:
        self._secret = secret
        self._nonce = _nonce(secret, rng)
        self._expected: list[bytes] = []
        self._has_seen_proof = False

    def ask(self, greeting: Hello) -> ChallengeResponse | HandshakeRejected | None:
        """Answer a Hello with a challenge or a rejection. None if no further proof is needed."""
        secret = self._secret
        says_nothing = not greeting.cluster_name
        is_required = secret is not None and secret.is_required
        if self._has_seen_proof or not (says_nothing or is_required):
            return None
        if secret is None:
            return HandshakeRejected(NONE_HERE)
        if len(greeting.nonce) != NONCE_BYTES or self._expected:
            return HandshakeRejected(MISSING)
        nonces = greeting.nonce + self._nonce
        self._expected = [one.code("connecting", nonces) for one in secret.accepted]
        proofs = (one.code("accepting", nonces) for one in secret.accepted)
        return ChallengeResponse(self._nonce, *proofs)

    def check(self, theirs: ChallengeResponse) -> HandshakeRejected | None:
        """Check the peer's proof of the secret, and return a rejection if it is wrong.

        After a valid proof, a Hello follows.
        """
        if not _is_among(theirs.code, self._expected):
            return HandshakeRejected(WRONG)
        self._has_seen_proof = True
        return None
