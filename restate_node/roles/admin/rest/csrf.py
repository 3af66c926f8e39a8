"""CSRF protection: decides which web pages may change something through the admin API.

A browser sends requests for any page that its user visits, also to a node on the same machine or
behind the firewall. It adds `Origin` to each request that may change something, and no other client
does. So the rule is about requests with this header and a method other than GET, HEAD and OPTIONS:

    Origin names another host than `Host`   a foreign page                                   ─▶ 403
    `Host` is a name that anybody may own   a page whose name was pointed at this node (DNS
                                            rebinding) looks like a page of this node        ─▶ 403
    any other, or no Origin                                                            ─▶ answered

The owner of a foreign page cannot point these hosts at a node: addresses, `localhost`, names
without a dot, names below the domains that are reserved for private networks (Kubernetes uses
`cluster.local`), and the names in the node's options. `admin.allowed-hosts` adds others, such as
the public name of a proxy.

Pure. The application of the admin API applies the rule before anything else.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Final
from urllib.parse import SplitResult, urlsplit

from restate_node.protocol.access.trust import is_among, is_private

__all__ = ["OriginPolicy"]

HARMLESS_METHODS: Final = frozenset(("GET", "HEAD", "OPTIONS"))
DEFAULT_PORTS: Final = {"http": 80, "https": 443}


class OriginPolicy:
    """Decides which web pages may change something through one node's admin API."""

    def __init__(self, own_names: Callable[[], Iterable[str]]) -> None:
        """`own_names` returns the hosts under which this node is known, besides its addresses."""
        self._own_names = own_names

    def objection(self, method: str, headers: Iterable[tuple[bytes, bytes]]) -> str | None:
        """Check a request's origin. Returns the reason and remedy for a refusal, or None."""
        if method in HARMLESS_METHODS:
            return None
        found = {name: value for name, value in headers if name in (b"origin", b"host")}
        if b"origin" not in found:
            return None
        page = _split(found[b"origin"].decode("latin-1"))
        here = _split("//" + found.get(b"host", b"").decode("latin-1"))
        if page is None or here is None:
            return "the headers Origin and Host name no hosts"
        if not _is_same(page, here) and not is_among(page.hostname or "", self._own_names()):
            return _refusal(page.hostname)
        host = here.hostname or ""
        return None if is_private(host) or is_among(host, self._own_names()) else _refusal(host)


def _split(url: str) -> SplitResult | None:
    """Split a URL. None if it has no host, like the origin `null` of a page from a file."""
    try:
        parts = urlsplit(url)
        _ = parts.port  # raises ValueError for an invalid port
    except ValueError:
        return None
    return parts if parts.hostname else None


def _is_same(page: SplitResult, here: SplitResult) -> bool:
    """Whether the page's origin matches the `Host` header.

    A header without a port matches too, because some proxies drop the port.
    """
    default = DEFAULT_PORTS.get(page.scheme)
    return page.hostname == here.hostname and here.port in (None, page.port or default)


def _refusal(host: str | None) -> str:
    return (
        f"web pages of {host} may not change anything here: "
        "if this is your own page, add the name to admin.allowed-hosts"
    )
