"""What a node does with spans while their receiver fails."""

from __future__ import annotations

import math
from collections.abc import Sequence
from contextlib import suppress

import pytest
from opentelemetry.sdk.trace import ReadableSpan
from opentelemetry.sdk.trace.export import SpanExporter, SpanExportResult

from restate_node.runtime.real.tracing.exporters import PROBE_SPANS_MAX, ProbingExporter


@pytest.mark.parametrize("failure", [SpanExportResult.FAILURE, OSError()])
def test_only_probes_pass_while_exports_fail(failure: SpanExportResult | OSError) -> None:
    """Goal: an outage is cheap, and ends by itself. How: two failures, then a success."""
    results = iter([failure, failure, SpanExportResult.SUCCESS])

    class Scripted(SpanExporter):
        def export(self, spans: Sequence[ReadableSpan]) -> SpanExportResult:
            if isinstance(result := next(results), OSError):
                raise result
            return result

    exporter = ProbingExporter(Scripted())
    for admitted in (PROBE_SPANS_MAX, PROBE_SPANS_MAX, math.inf):
        with suppress(OSError):
            exporter.export(())
        assert exporter.room == admitted
        exporter.room = 0
