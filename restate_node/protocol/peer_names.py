"""Which certificates belong to nodes and operators of this cluster.

An authority often signs certificates for a whole company, so its signature does not prove that the
owner is a node. Patterns select the allowed names: `*.restate.example.com`, or
`spiffe://example.com/restate/*`.

Driven by `runtime/real/sockets/tls.py`.
"""

from __future__ import annotations

from collections.abc import Sequence
from fnmatch import fnmatchcase


def are_allowed(names: Sequence[str], patterns: Sequence[str]) -> bool:
    """Whether one of the names fits one of the patterns. Case does not matter, as in host names.
    Without patterns the signature is enough.
    """
    if not patterns:
        return True
    lowered = [name.lower() for name in names]
    return any(fnmatchcase(name, pattern.lower()) for name in lowered for pattern in patterns)
