"""Finds the token in the headers of a request, and removes it.

Programs send `Authorization: Bearer …`, and the web UI a cookie. Browsers send a cookie to all
ports of a host, so the ingress gets it, too. It does not accept the cookie, and only removes it.
Browsers drop large cookies, so a long token continues in `restate_token_1`, `restate_token_2` ….
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

COOKIE: Final = "restate_token"
PAGE_HEADER: Final = b"x-restate-page"
"""The header that proves a request of the web UI. Browsers also send the cookie for pages at other
ports of the host, but not this header."""
COOKIE_BYTES_MAX: Final = 4000
COOKIES: Final = (COOKIE, *(f"{COOKIE}_{number}" for number in range(1, 5)))
"""The names of the cookies for a token. Together, they have room for the longest JWT."""
LOGIN_TIME_COOKIE: Final = f"{COOKIE}_since"
"""When the browser has logged in. A later logout ends that login: see `logouts`."""
_NAME: Final = COOKIE.encode()
_STARTS: Final = tuple(f"{name}=".encode() for name in COOKIES)
_ALL_STARTS: Final = (*_STARTS, f"{LOGIN_TIME_COOKIE}=".encode())

Fields = Sequence[tuple[bytes, bytes]]


def bearer_token(authorization: bytes) -> bytes | None:
    """The token in the value of an Authorization header. None for another scheme."""
    return authorization[7:].strip() if authorization[:7].lower() == b"bearer " else None


def cookie_token(headers: Fields) -> bytes | None:
    """The token in the cookie of the web UI, unless another page has sent the request."""
    names = {name for name, _ in headers}
    if b"origin" in names and PAGE_HEADER not in names:
        return None
    lines = (value for name, value in headers if name == b"cookie")
    cookies = [cookie.strip() for line in lines for cookie in line.split(b";")]
    parts: list[bytes] = []
    for start in _STARTS:
        parts += [cookie[len(start) :] for cookie in cookies if cookie.startswith(start)][:1]
        if not parts or len(parts[-1]) != COOKIE_BYTES_MAX:
            break
    return b"".join(parts) if parts else None


def cookies_for(token: str) -> dict[str, str]:
    """Split a token among the cookies. Cookies that a short token does not need are empty."""
    starts = range(0, len(COOKIES) * COOKIE_BYTES_MAX, COOKIE_BYTES_MAX)
    parts = (token[start : start + COOKIE_BYTES_MAX] for start in starts)
    return dict(zip(COOKIES, parts, strict=True))


def credentials_of(headers: Fields) -> list[tuple[bytes, bytes]]:
    """The Authorization header and the cookie of the web UI, out of all headers."""
    found = [header for header in headers if header[0] == b"authorization"]
    if (token := cookie_token(headers)) is not None:
        found.append((b"cookie", _STARTS[0] + token))
    return found


def without_cookie(headers: Fields) -> list[tuple[bytes, bytes]]:
    """The headers without the cookie of the web UI. Other cookies stay."""
    kept: list[tuple[bytes, bytes]] = []
    for name, value in headers:
        if name != b"cookie" or _NAME not in value:
            kept.append((name, value))
            continue
        cookies = map(bytes.strip, value.split(b";"))
        if others := [cookie for cookie in cookies if not cookie.startswith(_ALL_STARTS)]:
            kept.append((name, b"; ".join(others)))
    return kept
