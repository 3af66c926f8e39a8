"""Addresses of users' services: what a URI says, and where a node refuses to connect.

A user who registers a deployment chooses an address that the node then connects to. Inside a cloud,
such an address may lead to the metadata service of the machine, which returns the machine's
credentials; no user may reach it through a node. The guard checks the resolved address that the
node connects to. So a name that resolves differently the second time does not get past it.

Loopback and private networks are allowed: services live there.

An operator may have requests sent to a proxy instead, except for some hosts.

Pure. Driven by `runtime.real.services.connector`.
"""

from __future__ import annotations

import re
from base64 import b64encode
from collections.abc import Iterable, Iterator, MutableMapping
from dataclasses import dataclass
from ipaddress import IPv4Address, IPv6Address, ip_address, ip_network
from typing import Final
from urllib.parse import SplitResult, unquote_to_bytes, urlsplit

METADATA_ADDRESSES: Final = frozenset(
    ip_address(text)
    for text in (
        "100.100.100.200",  # Alibaba Cloud
        "168.63.129.16",  # Azure
        "192.0.0.192",  # Oracle Cloud
        "fd00:ec2::254",  # AWS
        "fd20:ce::254",  # Google Cloud
    )
)
"""The metadata services of clouds, except link-local ones such as 169.254.169.254."""

IPV4_AT_THE_END: Final = tuple(
    ip_network(text)
    for text in (
        "::/96",  # IPv4-compatible, deprecated
        "::ffff:0:0/96",  # mapped
        "::ffff:0:0:0/96",  # translated
        "64:ff9b::/96",  # NAT64
    )
)
LOCAL_NAT64: Final = ip_network("64:ff9b:1::/48")
"""NAT64 of an organisation (RFC 8215), which chooses a longer prefix in it."""
IPV4_BY_PREFIX: Final = ((6, 7, 9, 10), (7, 9, 10, 11), (9, 10, 11, 12), (12, 13, 14, 15))
"""Which bytes are the IPv4 address for prefixes of 48, 56, 64 and 96 bits (RFC 6052)."""
ISATAP: Final = (bytes.fromhex("00005efe"), bytes.fromhex("02005efe"))
"""The ISATAP marker in an IPv6 address, before the IPv4 address that it stands for (RFC 5214)."""

PORTS: Final = {"http": 80, "https": 443}


@dataclass(frozen=True, slots=True)
class ServiceUri:
    """The parts of an address that a connection and its requests need."""

    scheme: str
    host: str
    port: int
    authority: str
    """The host and port, for the headers `:authority` and `host`."""
    prefix: str
    """Path before the path of every request, without a slash at the end."""
    query: str = ""
    """The query that follows the path of every request, with its question mark."""
    authorization: str = ""
    """The credentials in the address, as the value of an Authorization header."""

    @property
    def secure(self) -> bool:
        return self.scheme == "https"


def parse_service_uri(uri: str) -> ServiceUri:
    """Parse a URI. Raises ValueError with a message that says what to change."""
    try:
        parts = urlsplit(uri)
        port = parts.port
    except ValueError as error:
        raise ValueError(f"{error}; write http(s)://host:port") from error
    if parts.scheme not in PORTS or not parts.hostname:
        raise ValueError("write http(s)://host:port")
    if any(character <= " " or character > "~" for character in uri):
        raise ValueError("write spaces and other special characters as %XX")
    default = PORTS[parts.scheme]
    host = parts.hostname
    shown = f"[{host}]" if ":" in host else host
    authority = shown if port in (None, default) else f"{shown}:{port}"
    return ServiceUri(
        parts.scheme,
        host,
        default if port is None else port,
        authority,
        parts.path.rstrip("/"),
        f"?{parts.query}" if parts.query else "",
        _authorization(parts),
    )


def _authorization(parts: SplitResult) -> str:
    if parts.username is None:
        return ""
    pair = b":".join(unquote_to_bytes(part or "") for part in (parts.username, parts.password))
    return f"Basic {b64encode(pair).decode()}"


def without_credentials(text: str) -> str:
    """Strip user, password and query from a URL, for logs and messages. Other text is unchanged."""
    return re.sub(r"(?<=://)[^/]*@|\?.*", "", text) if "://" in text else text


def is_forbidden(address: str) -> bool:
    """Whether a numeric address is link-local or a cloud's metadata service."""
    number = ip_address(address.partition("%")[0])
    meant = (number, *_ipv4_inside(number)) if isinstance(number, IPv6Address) else (number,)
    return any(each.is_link_local or each in METADATA_ADDRESSES for each in meant)


def _ipv4_inside(number: IPv6Address) -> Iterator[IPv4Address]:
    """The IPv4 addresses that gateways and tunnels may extract from this address."""
    if number.sixtofour is not None:
        yield number.sixtofour
    if number.teredo is not None:
        yield from number.teredo
    packed = number.packed
    if packed[8:12] in ISATAP or any(number in network for network in IPV4_AT_THE_END):
        yield IPv4Address(packed[-4:])
    if number in LOCAL_NAT64:
        yield from (
            IPv4Address(bytes(packed[at] for at in positions)) for positions in IPV4_BY_PREFIX
        )


LOOPBACK: Final = ("localhost", "127.0.0.1", "127.0.0.0/8", "::1")
"""As entries of NO_PROXY. Some libraries match only names, and no networks."""


def exempt_loopback(environ: MutableMapping[str, str]) -> None:
    """Keep the libraries of this process from sending requests for loopback to a proxy.

    There, the address would mean the proxy's machine, which would get the request's credentials.
    """
    given = environ.get("no_proxy") or environ.get("NO_PROXY") or ""
    if given != "*":
        entries = dict.fromkeys(filter(None, (*given.split(","), *LOOPBACK)))
        environ["no_proxy"] = environ["NO_PROXY"] = ",".join(entries)


def needs_no_proxy(host: str, entries: Iterable[str]) -> bool:
    """Whether a host needs no proxy: it is loopback, or a list such as NO_PROXY matches it.

    An entry is an address, a network, a domain or `*`.
    """
    found = [entry.strip().strip("[]").lower() for entry in (*entries, *LOOPBACK)]
    try:
        number = ip_address(host)
    except ValueError:
        domains = [entry.lstrip("*.") for entry in found]
        return "*" in found or any(d and f".{host}".endswith(f".{d}") for d in domains)
    return "*" in found or any(_contains(entry, number) for entry in found)


def _contains(network: str, number: IPv4Address | IPv6Address) -> bool:
    try:
        return number in ip_network(network, strict=False)
    except ValueError:
        return False
