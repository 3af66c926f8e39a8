"""The secret that the nodes and operators of a cluster share, and the codes derived from it.

The secret itself never leaves a process. Every process that has it can create and check the codes.
"""

from __future__ import annotations

import hmac
from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from restate_node.types.options.node import NodeOptions

CLOCKS_DIFFER_S_MAX: Final = 300
CALLS: Final = "RestateSecret"
"""Scheme of the header `authorization` of operators' calls."""


@dataclass(frozen=True, slots=True)
class ClusterSecret:
    """The shared secret of a cluster, and whether peers must prove that they know it."""

    value: str = field(repr=False)
    is_required: bool = True
    """Whether peers must prove the secret. False while some nodes do not have it yet."""
    previous: str | None = field(default=None, repr=False)
    """The value that some nodes and operators still have, during a rotation."""

    @property
    def accepted(self) -> tuple[ClusterSecret, ...]:
        """The secrets that peers may use: the previous one during a rotation, then this one."""
        return (ClusterSecret(self.previous), self) if self.previous else (self,)

    def code(self, purpose: str, content: bytes = b"") -> bytes:
        """An HMAC of the content, keyed with the secret and valid only for this purpose."""
        return hmac.digest(self.value.encode(), purpose.encode() + b"\0" + content, "sha256")

    def call_header(self, path: str, now_s: int) -> str:
        """The header that authorizes an operator's call of the gRPC method at `path`."""
        return f"{CALLS} {now_s}:{self.code('call', f'{now_s} {path}'.encode()).hex()}"

    def is_operator(self, header: str, path: str, now_s: int) -> bool:
        """Whether the header was made with the secret, for this method, a short time ago."""
        sent_at, _, _ = header.removeprefix(f"{CALLS} ").partition(":")
        if not (sent_at.isascii() and sent_at.isdigit() and len(sent_at) < 20):
            return False
        is_recent = abs(int(sent_at) - now_s) <= CLOCKS_DIFFER_S_MAX
        valid = (secret.call_header(path, int(sent_at)) for secret in self.accepted)
        return is_recent and _is_among(header, valid)

    def is_monitoring(self, header: str) -> bool:
        """Whether this is the token for `/metrics` and `/health`, which cannot do anything else."""
        valid = (f"Bearer {secret.code('monitoring').hex()}" for secret in self.accepted)
        return _is_among(header, valid)


def secret_of(options: NodeOptions) -> ClusterSecret | None:
    """The secret in a node's options. None if there is none."""
    if options.cluster_secret is None:
        return None
    return ClusterSecret(
        options.cluster_secret, options.require_cluster_secret, options.previous_cluster_secret
    )


def _is_among(header: str, valid: Iterable[str]) -> bool:
    return any(hmac.compare_digest(header.encode(), one.encode()) for one in valid)
