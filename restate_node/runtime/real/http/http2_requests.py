"""The head of a request of HTTP/2, from its decoded fields (RFC 9113, 8.2 and 8.3).

`h2` can check the fields, too, but ends the whole connection if one is wrong. A proxy puts the
requests of many clients on one connection, so here only the malformed request fails.

Pure.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from itertools import takewhile
from typing import Final

from restate_node.runtime.real.http.requests import (
    NO_HOST,
    TARGET,
    TOKEN,
    VALUE,
    BadRequest,
    ServerRequestHead,
    head_too_large,
    is_one_host,
)

HEAD_BYTES_MAX: Final = 64 * 1024
FIELD_OVERHEAD_BYTES: Final = 32
"""The standard adds this to the size of each field."""

_TOKEN: Final = re.compile(TOKEN)
_VALUE: Final = re.compile(VALUE)
_PATH: Final = re.compile(rb"(?=[/*])" + TARGET)
_LENGTH: Final = re.compile(rb"\d{1,18}")
_REQUIRED: Final = {b":method", b":scheme", b":path"}
_ONLY_HTTP1: Final = frozenset(
    (b"connection", b"keep-alive", b"proxy-connection", b"transfer-encoding", b"upgrade")
)


def malformed(message: str) -> BadRequest:
    """The answer to a request that HTTP/2 calls malformed."""
    return BadRequest(400, message, resets_stream=True)


def parse_fields(fields: Sequence[tuple[bytes, bytes]]) -> ServerRequestHead | BadRequest:
    """The head as applications know it from HTTP/1.1: `:authority` becomes `host`."""
    size = sum(len(name) + len(value) + FIELD_OVERHEAD_BYTES for name, value in fields)
    if size > HEAD_BYTES_MAX:
        return BadRequest(431, head_too_large(HEAD_BYTES_MAX))
    # A repeated or late pseudo-header stays among the headers, where its name is not valid.
    pseudo = dict(takewhile(lambda field: field[0].startswith(b":"), fields))
    headers = fields[len(pseudo) :]
    if not all(map(_is_valid, headers)):
        return malformed("a header is malformed: it is not valid in HTTP/2")
    if pseudo.keys() - {b":authority"} != _REQUIRED or not pseudo[b":path"]:
        return malformed("not an HTTP request: expected :method, :scheme and :path")
    method, path = pseudo[b":method"], pseudo[b":path"]
    if not _TOKEN.fullmatch(method) or not _PATH.fullmatch(path):
        return BadRequest(400, "not an HTTP request: its :method or :path is malformed")
    hosts = [value for name, value in fields if name in (b":authority", b"host")]
    # A request may name no host, as in HTTP/1.0. The health checks of HAProxy do that.
    if hosts and not is_one_host(list(set(hosts))):
        return BadRequest(400, NO_HOST)
    lengths = {value for name, value in headers if name == b"content-length"}
    if len(lengths) > 1 or not all(map(_LENGTH.fullmatch, lengths)):
        return BadRequest(400, "the content-length is not one number")
    others = [field for field in headers if field[0] not in (b"host", b"cookie")]
    if cookies := [value for name, value in headers if name == b"cookie"]:
        others.append((b"cookie", b"; ".join(cookies)))
    return ServerRequestHead(
        method.decode(),
        path,
        "2",
        ((b"host", hosts[0]), *others) if hosts else tuple(others),
        length=int(lengths.pop()) if lengths else None,
        expects_continue=(b"expect", b"100-continue") in headers,
    )


def are_trailers(fields: Sequence[tuple[bytes, bytes]]) -> bool:
    """Whether these fields may follow a body."""
    return all(map(_is_valid, fields))


def _is_valid(field: tuple[bytes, bytes]) -> bool:
    name, value = field
    if name == b"te":
        return value.lower() == b"trailers"
    if name in _ONLY_HTTP1 or name != name.lower() or value != value.strip(b" \t"):
        return False
    return _TOKEN.fullmatch(name) is not None and _VALUE.fullmatch(value) is not None
