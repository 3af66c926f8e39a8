"""Lets the pages of any origin call the ingress."""

from __future__ import annotations

from typing import Final

from restate_node.roles.http_ingress.requests import IngressRequest
from restate_node.roles.http_ingress.responses import Headers, IngressResponse

_VARY: Final = (
    (b"vary", b"origin, access-control-request-method, access-control-request-headers"),
    (b"access-control-allow-credentials", b"true"),
)


def preflight_answer(request: IngressRequest) -> IngressResponse:
    """Answer the preflight request of a browser. All methods and headers are allowed for all
    origins.
    """
    headers: list[tuple[bytes, bytes]] = []
    for asked, allowed in (
        (b"access-control-request-method", b"access-control-allow-methods"),
        (b"access-control-request-headers", b"access-control-allow-headers"),
    ):
        value = request.headers.get(asked)
        if value is not None:
            headers.append((allowed, value))
    return IngressResponse(200, b"", tuple(headers))


def cors_headers(request: IngressRequest) -> Headers:
    """The headers that each response needs."""
    origin = request.headers.get(b"origin")
    if origin is None:
        return _VARY
    return (*_VARY, (b"access-control-allow-origin", origin))
