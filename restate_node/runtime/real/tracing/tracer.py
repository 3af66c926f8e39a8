"""`Tracer` on OpenTelemetry's SDK, which also reads its usual `OTEL_` variables.

Span ─▶ span of the SDK ─▶ bounded queue ─ thread ─▶ `exporters` ─▶ receiver
"""

from __future__ import annotations

import threading
from typing import Final

from opentelemetry import trace as api
from opentelemetry.sdk.resources import OTELResourceDetector, Resource
from opentelemetry.sdk.trace import Event, ReadableSpan, TracerProvider
from opentelemetry.sdk.trace.export import BatchSpanProcessor
from opentelemetry.sdk.util.instrumentation import InstrumentationScope

from restate_node.runtime.real.threads import finish_in_thread
from restate_node.runtime.real.tracing.exporters import (
    ProbingExporter,
    RateLimitedLogHandler,
    exporter_for,
)
from restate_node.runtime.tracing import Attributes, Span, SpanType
from restate_node.types.execution.invocations import id_text
from restate_node.types.execution.trace_context import SpanContext
from restate_node.types.options.tracing import TracingOptions
from restate_node.version import __version__

CLOSE_TIMEOUT_S: Final = 1.0
TEXT_CHARACTERS_MAX: Final = 1024
"""The limit for keys, step names and errors. Receivers reject a whole batch if it is too large."""
_NS_PER_MS: Final = 1_000_000
_SCOPE: Final = InstrumentationScope("services")
_KINDS: Final = {SpanType.INGRESS: api.SpanKind.SERVER, SpanType.START: api.SpanKind.CONSUMER}


class OtlpTracer:
    """The `Tracer` that exports over OTLP. It connects with its first batch."""

    def __init__(self, options: TracingOptions, instance: str) -> None:
        """Create the tracer for the node named `instance`.

        Raises for an invalid `OTEL_` variable.
        """
        receiver = options.receiver()
        assert receiver is not None, "a tracer has an endpoint"
        self._warnings = RateLimitedLogHandler()
        own = {
            "service.name": "Restate",
            "service.namespace": "Restate",
            "service.instance.id": instance,
            "service.version": __version__,
        }
        self._resource = Resource(own).merge(OTELResourceDetector().detect())
        self._sampler = TracerProvider(resource=self._resource, shutdown_on_exit=False).sampler
        headers = {name.lower(): value for name, value in options.headers or ()}
        self._exporter = ProbingExporter(exporter_for(*receiver, headers))
        self._batches = BatchSpanProcessor(self._exporter)

    @property
    def is_paused(self) -> bool:
        return self._exporter.room <= 0

    @property
    def problem(self) -> str | None:
        if not self._exporter.is_failing:
            return None
        return self._warnings.last or "the receiver did not take the spans"

    def samples(self, trace_id: str, parent: SpanContext | None) -> bool:
        remote = api.INVALID_SPAN if parent is None else api.NonRecordingSpan(_context(parent))
        result = self._sampler.should_sample(api.set_span_in_context(remote), int(trace_id, 16), "")
        return result.decision.is_sampled()

    def export(self, span: Span) -> None:
        if span.context.is_sampled and not self.is_paused:
            self._exporter.room -= 1
            self._batches.on_end(_readable(span, self._resource))

    async def close(self) -> None:
        """Deliver the remaining spans, with a short timeout.

        The SDK would wait half a minute for a silent receiver.
        """
        closing = threading.Thread(target=self._batches.shutdown, name="last spans", daemon=True)
        closing.start()
        await finish_in_thread(lambda: closing.join(CLOSE_TIMEOUT_S))


def _readable(span: Span, resource: Resource) -> ReadableSpan:
    target, context = span.target, _context(span.context)
    cause = None if span.cause is None else _context(span.cause)
    links = [api.Link(cause)] if cause is not None and cause.trace_id != context.trace_id else []
    between = "/{key}/" if target.kind.is_keyed else "/"
    attributes = {
        "rpc.service": target.service,
        "rpc.method": target.handler,
        "restate.invocation.id": id_text(span.invocation),
        "restate.invocation.target": str(target),
        **span.attributes,
    }
    return ReadableSpan(
        f"{span.step.value} {target.service}{between}{target.handler}",
        context,
        parent=None if links else cause,
        resource=resource,
        attributes=_shortened(attributes),
        events=[Event(name, _shortened(facts), at * _NS_PER_MS) for name, at, facts in span.events],
        links=links,
        kind=_KINDS.get(span.step, api.SpanKind.INTERNAL),
        status=_status(span),
        start_time=span.began_ms * _NS_PER_MS,
        end_time=max(span.began_ms, span.ended_ms) * _NS_PER_MS,  # they may be of two clocks
        instrumentation_scope=_SCOPE,
    )


def _context(context: SpanContext) -> api.SpanContext:
    ids = int(context.trace_id, 16), int(context.span_id, 16)
    return api.SpanContext(*ids, is_remote=True, trace_flags=api.TraceFlags(context.is_sampled))


def _status(span: Span) -> api.Status:
    if span.error is not None:
        return api.Status(api.StatusCode.ERROR, span.error[:TEXT_CHARACTERS_MAX])
    return api.Status(api.StatusCode.OK if span.is_ok else api.StatusCode.UNSET)


def _shortened(attributes: Attributes) -> Attributes:
    return {
        name: value[:TEXT_CHARACTERS_MAX] if isinstance(value, str) else value
        for name, value in attributes.items()
    }
