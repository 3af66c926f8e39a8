"""The files of the web UI and of the manual, as they are in the package: there is no build step.

A request selects a file from a table, so no path of a client reaches the file system. Browsers
revalidate each file, so they load a new release at once.
"""

from __future__ import annotations

from collections.abc import Mapping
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
SECURITY_POLICY: Final = (
    "default-src 'self'; frame-ancestors 'none'; img-src *; object-src 'none'; "
    "base-uri 'none'; form-action 'none'; require-trusted-types-for 'script'"
)
"""The Content-Security-Policy: only this node's files, and no markup from strings.

When this node is dead, the web UI loads an image from each other node to find a living one. Nodes
may join after a page has got its policy, so the policy cannot name them.
"""


def file_response(name: str, cached_tag: str | None) -> Response:
    """Respond with the file, with 304 if the browser has cached it, or with 404."""
    path = _paths().get(name)
    if path is None:
        return Response(status_code=404)
    content = path.read_bytes()
    headers = {
        "etag": f'"{xxh3_64_hexdigest(content + SECURITY_POLICY.encode())}"',
        "cache-control": "no-cache",
        "content-security-policy": SECURITY_POLICY,
        "x-content-type-options": "nosniff",
        "referrer-policy": "same-origin",
    }
    if cached_tag == headers["etag"]:
        return Response(status_code=304, headers=headers)
    return Response(content, headers=headers, media_type=MEDIA_TYPES[path.suffix])


@cache
def _paths() -> Mapping[str, Path]:
    paths = (path for path in STATIC.rglob("*") if path.suffix in MEDIA_TYPES)
    manual = {f"manual/{path.name}": path for path in page_files().values()}
    return {path.relative_to(STATIC).as_posix(): path for path in paths} | manual
