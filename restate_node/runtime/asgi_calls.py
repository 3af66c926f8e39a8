"""Helpers for code that calls a user's ASGI application without an HTTP server: the link of an
embedded node, and the clusters of tests.

Applications import this module, so it MUST need only the standard library.
"""

from __future__ import annotations

import inspect
from collections.abc import Iterable
from functools import lru_cache
from itertools import chain, starmap
from typing import Final
from urllib.parse import unquote

from restate_node.runtime.asgi import Message, Scope

HEADERS_CACHED_MAX: Final = 64


def why_no_application(given: object) -> str | None:
    """Explain why `given` is not an ASGI application, and what to use. None if it is one."""
    advice = "use what `restate.app([…])` of the SDK returns"
    if inspect.ismodule(given):
        name = given.__name__
        return f"{name} is a module, not an application: {advice}, as in app={name}.app"
    if not callable(given):
        return f"{given!r} is not an application: {advice}"
    try:
        inspect.signature(given).bind("scope", "receive", "send")
    except TypeError:
        return f"{given!r} is not an ASGI application: {advice}"
    except ValueError:
        pass  # its signature is unknown
    return None


def request_scope(method: str, target: str, headers: Iterable[tuple[str, str]]) -> Scope:
    """The scope of a request whose two directions are open at the same time, as with HTTP/2."""
    path, _, query = target.partition("?")
    encoded = map(str.encode, chain.from_iterable(headers))
    return {
        "type": "http",
        "asgi": {"version": "3.0", "spec_version": "2.3"},
        "http_version": "2",
        "method": method,
        "scheme": "http",
        "path": unquote(path),
        "raw_path": path.encode(),
        "query_string": query.encode(),
        "root_path": "",
        "headers": list(zip(encoded, encoded, strict=True)),
        "client": None,
        "server": None,
        "extensions": {},
    }


def response_headers(start: Message) -> list[tuple[str, str]]:
    """The headers of `http.response.start`, with names in lower case."""
    return list(starmap(_decoded, start.get("headers", ())))


@lru_cache(maxsize=HEADERS_CACHED_MAX)
def _decoded(name: bytes, value: bytes) -> tuple[str, str]:
    """Decode a response header.

    The result is cached, since most responses have the same headers.
    """
    return str(name, "latin-1").lower(), str(value, "latin-1")
