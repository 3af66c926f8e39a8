"""Creates the trace spans of a leader's invocations: one for the start, each attempt, and the end.

Most records contain their place in a trace. Some have none, such as those of schedules and
restarts. For these the ids are a hash of the invocation, so that all its leaders find the same.

The start span ends with the first attempt. If a leader dies before that attempt has stored
anything, the next leader exports the span again, with the same id.
"""

from __future__ import annotations

from collections import OrderedDict
from random import Random
from typing import Final

from xxhash import xxh3_128_intdigest

from restate_node.protocol.partition.rows.invocation_table import InvocationRecord
from restate_node.protocol.partition.rows.journal_table import peek_entry
from restate_node.protocol.partition.rows.tables import TableReader
from restate_node.roles.worker.invoker.attempt_span import AttemptSpan
from restate_node.roles.worker.invoker.context import InvokerServices
from restate_node.runtime.ports import Clock
from restate_node.runtime.services import Headers
from restate_node.runtime.tracing import Span, SpanType, enter_trace
from restate_node.types.execution.invocations import Failure, Origin, Outcome, RawInvocationId
from restate_node.types.execution.trace_context import (
    TRACE_HEADERS,
    InvocationTrace,
    parse_span_context,
)
from restate_node.wire.service_commands import input_headers

HEADERS_SEARCHED_BYTES: Final = 16 * 1024
"""How much of an input is searched for headers, which come first in it."""
BEGUN_MAX: Final = 1024
_TRACE_PARENT: Final = TRACE_HEADERS[0].encode()


class InvocationSpans:
    """Creates the trace spans of one leadership term. Only a leader with a tracer has it."""

    def __init__(
        self, store: TableReader, services: InvokerServices, clock: Clock, rng: Random
    ) -> None:
        assert services.tracer is not None
        self._tracer = services.tracer
        self._store = store
        self._services = services
        self._clock = clock
        self._rng = rng
        self._begun = OrderedDict[RawInvocationId, InvocationTrace]()
        """The latest invocations whose start span needs no export any more."""

    @property
    def is_paused(self) -> bool:
        """Whether the tracer is paused, so that attempts need no spans."""
        return self._tracer.is_paused

    def attempt(self, invocation: RawInvocationId, record: InvocationRecord) -> AttemptSpan:
        """Begin the span of an attempt."""
        span = self._child(SpanType.ATTEMPT, invocation, record)
        span.attributes = {"rpc.system": "restate"}
        return AttemptSpan(span, self._services, self._clock, self._rng)

    def ended(
        self, invocation: RawInvocationId, record: InvocationRecord, outcome: Outcome
    ) -> None:
        """Export the span for the end of an invocation."""
        if record.trace is None and not record.entries and invocation not in self._begun:
            return  # the journal is deleted, and with it the headers that may name the trace
        span = self._child(SpanType.END, invocation, record)
        del self._begun[invocation]
        if isinstance(outcome, Failure):
            span.error = outcome.message
            span.attributes = {
                "restate.invocation.result": "failure",
                "restate.invocation.error.code": str(outcome.code),
                "error.message": outcome.message,
            }
        else:
            span.is_ok, span.attributes = True, {"restate.invocation.result": "success"}
        self._tracer.export(span)

    def _child(self, step: SpanType, invocation: RawInvocationId, record: InvocationRecord) -> Span:
        """A span that begins now, below the start span."""
        start = (self._begun.get(invocation) or self._begin(invocation, record)).start
        own, now_ms = start.child(self._rng.getrandbits(64)), self._clock.unix_ms()
        return Span(step, invocation, record.target, own, start, now_ms, now_ms, {})

    def _begin(self, invocation: RawInvocationId, record: InvocationRecord) -> InvocationTrace:
        trace = self._begun[invocation] = record.trace or self._derive(invocation, record)
        if len(self._begun) > BEGUN_MAX:
            self._begun.popitem(last=False)
        if not _shows_attempt(record):
            times = record.created_at_ms, self._clock.unix_ms()
            span = Span(
                SpanType.START, invocation, record.target, trace.start, trace.cause, *times, {}
            )
            self._tracer.export(span)
        return trace

    def _derive(self, invocation: RawInvocationId, record: InvocationRecord) -> InvocationTrace:
        beginning = peek_entry(self._store, invocation, 0, HEADERS_SEARCHED_BYTES)
        parent = parse_span_context(dict(trace_headers(beginning)))
        bits = xxh3_128_intdigest(invocation, record.random_seed)
        return InvocationTrace(enter_trace(self._tracer, parent, bits), parent)


def _shows_attempt(record: InvocationRecord) -> bool:
    """Whether the record shows an earlier attempt: a pinned deployment, failure or suspension.

    For a restarted invocation a pin proves nothing, because it may be pinned from its beginning.
    """
    began_pinned = record.origin is Origin.RESTART_AS_NEW and record.run <= 1
    return bool(record.events or record.entries_read) or (
        record.pinned is not None and not began_pinned
    )


def trace_headers(beginning: bytes) -> Headers:
    """The trace headers in the beginning of an input. A node without a tracer passes them on to the
    service.
    """
    if _TRACE_PARENT not in beginning:
        return ()
    return tuple(
        (header.name, header.value)
        for header in input_headers(beginning)
        if header.name in TRACE_HEADERS and header.value.isascii() and header.value.isprintable()
    )
