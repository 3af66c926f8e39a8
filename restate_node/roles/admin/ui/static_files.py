"""The files of the web UI and of the manual, as they are in the package: there is no build step.

A request selects a file from a table, so no path of a client reaches the file system. Browsers
revalidate each file, so they load a new release at once.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from functools import cache
from pathlib import Path
from typing import Final

from starlette.responses import Response
from xxhash import xxh3_64_hexdigest

from restate_node.runtime.manual import page_files

STATIC: Final = Path(__file__).with_name("static")
MEDIA_TYPES: Final = {
    ".html": "text/html",
    ".css": "text/css",
    ".js": "text/javascript",
    ".svg": "image/svg+xml",
    ".md": "text/plain",
}
_ORIGIN: Final = re.compile(r"https?://[A-Za-z0-9.-]+(:\d+)?(?=/|$)")


def file_response(name: str, cached_tag: str | None, peers: Iterable[str] = ()) -> Response:
    """Respond with the file, with 304 if the browser has cached it, or with 404.

    `peers` are the addresses of the other admin nodes.
    """
    path = _paths().get(name)
    if path is None:
        return Response(status_code=404)
    content, policy = path.read_bytes(), security_policy(peers)
    headers = {
        "etag": f'"{xxh3_64_hexdigest(content + policy.encode())}"',
        "cache-control": "no-cache",
        "content-security-policy": policy,
        "x-content-type-options": "nosniff",
        "referrer-policy": "same-origin",
    }
    if cached_tag == headers["etag"]:
        return Response(status_code=304, headers=headers)
    return Response(content, headers=headers, media_type=MEDIA_TYPES[path.suffix])


def security_policy(peers: Iterable[str]) -> str:
    """The Content-Security-Policy: only this node's files, and no markup from strings.

    Images may also come from `peers`. The web UI loads them to find a living node when this node is
    dead.
    """
    origins = "".join(f" {found[0]}" for peer in peers if (found := _ORIGIN.match(peer)))
    return (
        f"default-src 'self'; frame-ancestors 'none'; img-src 'self'{origins}; object-src 'none'; "
        "base-uri 'none'; form-action 'none'; require-trusted-types-for 'script'"
    )


@cache
def _paths() -> Mapping[str, Path]:
    paths = (path for path in STATIC.rglob("*") if path.suffix in MEDIA_TYPES)
    manual = {f"manual/{path.name}": path for path in page_files().values()}
    return {path.relative_to(STATIC).as_posix(): path for path in paths} | manual
