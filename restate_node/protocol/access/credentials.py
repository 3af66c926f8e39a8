"""Finds the token in the headers of a request, and removes it.

Programs send `Authorization: Bearer …`, and the web page a cookie. Browsers send a cookie to all
ports of a host, so the ingress gets it, too. It does not accept the cookie, and only removes it.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

COOKIE: Final = "restate_token"
PAGE_HEADER: Final = b"x-restate-page"
"""Browsers also send the cookie for pages at other ports of the host, but not this header."""
_COOKIE_START: Final = COOKIE.encode() + b"="

Fields = Sequence[tuple[bytes, bytes]]


def bearer_token(authorization: bytes) -> bytes | None:
    """The token in the value of an Authorization header. None for another scheme."""
    return authorization[7:].strip() if authorization[:7].lower() == b"bearer " else None


def cookie_token(headers: Fields) -> bytes | None:
    """The token in the cookie of the web page, unless another page has sent the request."""
    names = {name for name, _ in headers}
    if b"origin" in names and PAGE_HEADER not in names:
        return None
    for name, value in headers:
        for cookie in map(bytes.strip, value.split(b";") if name == b"cookie" else ()):
            if cookie.startswith(_COOKIE_START):
                return cookie.removeprefix(_COOKIE_START)
    return None


def credentials_of(headers: Fields) -> list[tuple[bytes, bytes]]:
    """Only the Authorization header and the cookie of the web page."""
    found = [header for header in headers if header[0] == b"authorization"]
    if (token := cookie_token(headers)) is not None:
        found.append((b"cookie", _COOKIE_START + token))
    return found


def without_cookie(headers: Fields) -> list[tuple[bytes, bytes]]:
    """The headers without the cookie of the web page. Other cookies stay."""
    kept: list[tuple[bytes, bytes]] = []
    for name, value in headers:
        if name != b"cookie" or _COOKIE_START not in value:
            kept.append((name, value))
            continue
        cookies = map(bytes.strip, value.split(b";"))
        if others := [cookie for cookie in cookies if not cookie.startswith(_COOKIE_START)]:
            kept.append((name, b"; ".join(others)))
    return kept
