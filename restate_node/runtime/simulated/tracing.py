"""A `Tracer` that keeps its spans in memory."""

from __future__ import annotations

from restate_node.runtime.tracing import Span
from restate_node.types.execution.trace_context import SpanContext


class SimTracer:
    """An in-memory `Tracer`.

    Like OpenTelemetry's default, it samples unless the client opts out.
    """

    def __init__(self) -> None:
        self.spans: list[Span] = []
        self.is_paused = False
        self.problem: str | None = None

    def samples(self, trace_id: str, parent: SpanContext | None) -> bool:
        return parent is None or parent.is_sampled

    def export(self, span: Span) -> None:
        if span.context.is_sampled:
            self.spans.append(span)

    async def close(self) -> None:
        """Do nothing: all spans are delivered already."""
