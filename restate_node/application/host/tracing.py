"""Passes the caller's OpenTelemetry context to the handler, if the application has loaded that API.

caller ─ traceparent ─▶ node ─ traceparent of the attempt ─▶ the current context of the handler
"""

from __future__ import annotations

import sys
from collections.abc import Mapping
from contextlib import AbstractContextManager, nullcontext
from importlib import import_module
from typing import Final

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


def own_error_scope() -> AbstractContextManager[object]:
    """Within the block, the user and the tags that a handler gives to Sentry stay its own."""
    return getattr(sys.modules.get("sentry_sdk"), "isolation_scope", nullcontext)()
