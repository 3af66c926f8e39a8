"""Passes the caller's OpenTelemetry context to the handler, if the application has loaded that API.

caller ─ traceparent ─▶ node ─ traceparent of the attempt ─▶ the current context of the handler
"""

from __future__ import annotations

import sys
from collections.abc import Generator, Mapping
from contextlib import AbstractContextManager, contextmanager, nullcontext
from importlib import import_module
from typing import Any, Final

_LOADED: Final = "opentelemetry.context"


def trace_headers() -> dict[str, str]:
    """The headers for the current context, from the application's propagators."""
    headers: dict[str, str] = {}
    if _LOADED in sys.modules:
        import_module("opentelemetry.propagate").inject(headers)
    return headers


def continue_trace(headers: Mapping[str, str]) -> None:
    """Make the trace of an attempt current. Call it in the attempt's own task."""
    if _LOADED in sys.modules:
        sys.modules[_LOADED].attach(import_module("opentelemetry.propagate").extract(headers))


def own_error_scope(path: str, invocation: str) -> AbstractContextManager[object]:
    """Isolate Sentry's scope for the block, and tag it with the handler's path and invocation.

    So the user and the tags that a handler sets do not leak to other handlers.
    """
    sentry = sys.modules.get("sentry_sdk")
    return (
        _tagged(sentry, path, invocation) if hasattr(sentry, "isolation_scope") else nullcontext()
    )


@contextmanager
def _tagged(sentry: Any, path: str, invocation: str) -> Generator[None]:
    with sentry.isolation_scope() as scope:
        scope.set_tag("restate.handler", path.removeprefix("/invoke/"))
        scope.set_tag("restate.invocation", invocation)
        yield
