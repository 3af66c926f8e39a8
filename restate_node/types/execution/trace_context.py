"""The place of an invocation in a trace, and its text in the headers of W3C Trace Context."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Final

import msgspec

TRACE_HEADERS: Final = ("traceparent", "tracestate")
STATE_CHARACTERS_MAX: Final = 512
_TRACEPARENT: Final = re.compile(
    r"(?!ff)(?P<version>[0-9a-f]{2})-(?!0{32})(?P<trace>[0-9a-f]{32})"
    r"-(?!0{16})(?P<span>[0-9a-f]{16})-(?P<flags>[0-9a-f]{2})(?P<more>-.*)?"
)


class SpanContext(msgspec.Struct, frozen=True, array_like=True):
    """Identifies a span of a trace. `trace_id` has 32 hexadecimal digits, `span_id` has 16."""

    trace_id: str
    span_id: str
    is_sampled: bool = True
    """Whether the trace is recorded. If not, nodes export no spans, and pass this decision on."""
    state: str = ""

    def child(self, bits: int) -> SpanContext:
        """Another span of this trace, whose id is made of random bits."""
        return SpanContext(self.trace_id, hex_id(bits, 16), self.is_sampled, self.state)

    def headers(self) -> tuple[tuple[str, str], ...]:
        """The headers of a request that continues the trace below this span."""
        parent = ("traceparent", f"00-{self.trace_id}-{self.span_id}-{self.is_sampled:02x}")
        return (parent, ("tracestate", self.state)) if self.state else (parent,)


class InvocationTrace(msgspec.Struct, frozen=True, array_like=True):
    """Stored with an invocation, so that each of its leaders continues the same trace."""

    start: SpanContext
    """The span `invocation-start`, which is the parent of the others."""
    cause: SpanContext | None = None
    """The span that made the call."""

    @property
    def parent(self) -> SpanContext | None:
        """The span that made the call, unless the call has begun a new trace."""
        return self.cause if self.cause and self.cause.trace_id == self.start.trace_id else None


def hex_id(bits: int, digits: int) -> str:
    """An id from the lowest bits. It is never zero, which the standard forbids."""
    return f"{bits % (1 << 4 * digits) or 1:0{digits}x}"


def parse_span_context(headers: Mapping[str, str]) -> SpanContext | None:
    """Parse the trace headers.

    None if `traceparent` is missing or malformed. An unusable `tracestate` is left out.
    """
    found = _TRACEPARENT.fullmatch(headers.get("traceparent", "").strip())
    if found is None or (found["version"] == "00" and found["more"]):
        return None
    state = headers.get("tracestate", "")
    if len(state) > STATE_CHARACTERS_MAX or not (state.isascii() and state.isprintable()):
        state = ""
    return SpanContext(found["trace"], found["span"], bool(int(found["flags"], 16) & 1), state)
