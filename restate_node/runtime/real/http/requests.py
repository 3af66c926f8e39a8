"""The head of a request, and the syntax that is the same in all versions of HTTP (RFC 9110).

Pure. `http1_requests` and `http2_requests` create the heads.
"""

from __future__ import annotations

import re
from dataclasses import dataclass
from typing import Final, TypeAlias
from urllib.parse import unquote

import msgspec

TOKEN: Final = rb"[!#$%&'*+\-.^_`|~0-9A-Za-z]+"
TARGET: Final = rb"[^\x00-\x20\x7f]+"
VALUE: Final = rb"[^\x00-\x08\x0a-\x1f\x7f]*"
URL: Final = re.compile(rb"https?://[^/?#]*", re.IGNORECASE)
_HOST: Final = re.compile(rb"[^\s@\\?#]*")
_BEYOND_ASCII: Final = re.compile(rb"[\x80-\xff]")
Fields: TypeAlias = tuple[tuple[bytes, bytes], ...]


class ServerRequestHead(msgspec.Struct, frozen=True, gc=False):
    """The request line and the headers."""

    method: str
    target: bytes
    """The target as the client sent it: a path with its query, a whole URL, or `*`."""
    version: str
    """`1.0`, `1.1` or `2`."""
    headers: Fields
    """The headers, with names in lower case."""
    length: int | None = 0
    """The length of the body, or None if the client has not announced it."""
    keep_alive: bool = True
    """Whether the client may send another request on the connection."""
    expects_continue: bool = False
    """Whether the client waits for `100 Continue` before it sends the body."""


@dataclass(frozen=True, slots=True)
class BadRequest:
    """The client has sent no valid request, and gets this answer."""

    status: int
    message: str
    resets_stream: bool = False
    """Whether the request violates HTTP/2 itself, so that a reset follows (RFC 9113, 8.1.1)."""


NO_HOST: Final = "a request needs exactly one host header, with a valid host"


def is_one_host(hosts: list[bytes]) -> bool:
    """Whether there is exactly one valid `Host` value, so that all proxies see the same host."""
    return len(hosts) == 1 and _HOST.fullmatch(hosts[0]) is not None


def head_too_large(bytes_max: int) -> str:
    return f"the headers are larger than {bytes_max} bytes"


def parse_target(target: bytes) -> tuple[str, bytes, bytes]:
    """The decoded path, the path as it is, and the query.

    Letters beyond ASCII are percent-encoded, as browsers do it before they send them.
    """
    if not target.isascii():
        target = _BEYOND_ASCII.sub(lambda found: b"%%%02X" % found[0][0], target)
    if not target.startswith(b"/") and target != b"*":
        # The URL as a proxy gets it, or the host of a CONNECT, which has no path.
        found = URL.match(target)
        target = b"" if found is None else b"/" + target[found.end() :].removeprefix(b"/")
    target, _, _ = target.partition(b"#")
    raw_path, _, query = target.partition(b"?")
    path = raw_path.decode("ascii")
    return unquote(path) if "%" in path else path, raw_path, query
