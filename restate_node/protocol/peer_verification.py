"""Which certificates belong to nodes and operators of this cluster.

A CA often signs certificates for a whole company, so its signature does not prove that the
owner is a node. Patterns select the allowed names: `*.restate.example.com`, or
`spiffe://example.com/restate/*`.

Driven by `runtime/real/sockets/tls.py`.
"""

from __future__ import annotations

from collections.abc import Sequence
from fnmatch import fnmatchcase
from ipaddress import IPv6Address


def are_allowed(names: Sequence[str], patterns: Sequence[str]) -> bool:
    """Whether one of a certificate's names matches one of the allowed patterns.

    Case does not matter, as in host names. Without patterns, any name is allowed: a valid signature
    is enough.
    """
    if not patterns:
        return True
    spelled = {form for name in names for form in (name.lower(), _usual(name))}
    return any(fnmatchcase(name, _usual(pattern)) for name in spelled for pattern in patterns)


def _usual(name: str) -> str:
    """Normalize a name. OpenSSL writes `FD00:0:0:0:0:0:0:1` for `fd00::1`."""
    try:
        return str(IPv6Address(name.strip().strip("[]")))
    except ValueError:
        return name.lower()
