"""The port for traces. A node without an endpoint has no tracer, and makes no spans.

    client ─▶ ingress ─▶ invocation-start ─┬▶ invocation-attempt ─┬▶ spans of the service
                                           └▶ invocation-end      └▶ invocation-start of a callee

A span is a finished value with its own ids and times. The spans of one invocation may come from
several nodes, days apart, so there is no current span that a library could keep.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from enum import Enum
from typing import NamedTuple, Protocol, TypeAlias

from restate_node.types.execution.invocations import RawInvocationId
from restate_node.types.execution.targets import Target
from restate_node.types.execution.trace_context import SpanContext, hex_id

Attributes: TypeAlias = Mapping[str, str | int]


class SpanType(Enum):
    """The kind of a span. The value is the prefix of its name."""

    INGRESS = "ingress"
    START = "invocation-start"
    ATTEMPT = "invocation-attempt"
    END = "invocation-end"


class SpanEvent(NamedTuple):
    """Something that happened within a span."""

    name: str
    at_ms: int
    attributes: Attributes


@dataclass(slots=True)
class Span:
    """One step of an invocation. Times are unix ms."""

    step: SpanType
    invocation: RawInvocationId
    target: Target
    context: SpanContext
    cause: SpanContext | None
    """The parent. If it belongs to another trace, the span has a link to it instead."""
    began_ms: int
    ended_ms: int
    attributes: Attributes
    events: Sequence[SpanEvent] = ()
    is_ok: bool = False
    error: str | None = None


class Tracer(Protocol):
    """Chooses traces, and takes their spans."""

    @property
    def is_paused(self) -> bool:
        """Whether tracing is paused because exports fail, so that spans would be dropped.

        Callers then act as if there were no tracer.
        """
        ...

    @property
    def problem(self) -> str | None:
        """Why the last spans did not reach the receiver."""
        ...

    def samples(self, trace_id: str, parent: SpanContext | None) -> bool:
        """Whether to record a trace that begins here or arrives from a client."""
        ...

    def export(self, span: Span) -> None:
        """Take a span, and drop it unless it is sampled. MUST NOT wait or raise."""
        ...

    async def close(self) -> None:
        """Deliver the remaining spans, if that is possible soon."""
        ...


def enter_trace(tracer: Tracer, parent: SpanContext | None, bits: int) -> SpanContext:
    """Create the context of a trace's first span in this cluster.

    The span is a child of the client's span `parent`, or starts a new trace. `bits` supplies 128
    bits for the ids.
    """
    trace_id, state = (hex_id(bits, 32), "") if parent is None else (parent.trace_id, parent.state)
    return SpanContext(trace_id, hex_id(bits >> 64, 16), tracer.samples(trace_id, parent), state)
