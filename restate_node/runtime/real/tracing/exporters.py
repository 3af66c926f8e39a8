"""Sends batches of spans to the receiver, on the thread of OpenTelemetry's batch processor.

The library logs each retry and each dropped span. Here its lines only give the reason for one
warning a minute. While exports fail, the node makes only a few spans.
"""

from __future__ import annotations

import json
import logging
import math
import os
import ssl
from base64 import b64decode
from collections.abc import Sequence
from functools import cached_property
from time import monotonic
from typing import Any, Final, cast
from urllib.request import Request, urlopen

import structlog
from google.protobuf.json_format import MessageToJson
from opentelemetry.exporter.otlp.proto.common.trace_encoder import encode_spans
from opentelemetry.sdk.trace import ReadableSpan
from opentelemetry.sdk.trace.export import SpanExporter, SpanExportResult

from restate_node.runtime.service_addresses import without_credentials
from restate_node.runtime.trust_store import client_context, with_usual_trust
from restate_node.types.options.tracing import OtlpProtocol

logger = structlog.get_logger(__name__)

WARNING_INTERVAL_S: Final = 60.0
PROBE_SPANS_MAX: Final = 64
FAILING_S_MAX: Final = 600.0
"""How long a failed export counts as failing. An idle node does not try again, so it cannot learn
that the receiver is back."""
JSON_TIMEOUT_S: Final = 10.0
REASON_CHARACTERS_MAX: Final = 300
_CA_VARIABLES: Final = ("OTEL_EXPORTER_OTLP_TRACES_CERTIFICATE", "OTEL_EXPORTER_OTLP_CERTIFICATE")
_IDS: Final = frozenset({"traceId", "spanId", "parentSpanId"})


class RateLimitedLogHandler(logging.Handler):
    """Forwards at most one of OpenTelemetry's log lines per minute."""

    def __init__(self) -> None:
        super().__init__(logging.WARNING)
        self._warned_s = -math.inf
        self.last: str | None = None
        library = logging.getLogger("opentelemetry")
        library.handlers, library.propagate = [self], False
        library.setLevel(logging.WARNING)

    def emit(self, record: logging.LogRecord) -> None:
        if monotonic() - self._warned_s >= WARNING_INTERVAL_S:
            self._warned_s = monotonic()
            error = f" {record.exc_info[1]}" if record.exc_info else ""
            reason = (record.getMessage() + error)[:REASON_CHARACTERS_MAX]
            self.last = without_credentials(reason)
            logger.warning("traces may be incomplete", reason=reason)


class ProbingExporter(SpanExporter):
    """A span exporter that backs off after a failed export.

    It then admits only enough spans to probe the receiver.
    """

    def __init__(self, exporter: SpanExporter) -> None:
        self._exporter = exporter
        self._failed_s = -math.inf
        self.room = math.inf
        """Spans that it still admits. The loop counts down without a lock and may overwrite a new
        value. Its span then causes another export, which sets the value again.
        """

    @property
    def is_failing(self) -> bool:
        """Whether the last export has failed, not long ago."""
        return monotonic() - self._failed_s < FAILING_S_MAX

    def export(self, spans: Sequence[ReadableSpan]) -> SpanExportResult:
        result = SpanExportResult.FAILURE
        try:
            result = self._exporter.export(spans)
        finally:
            is_sent = result is SpanExportResult.SUCCESS
            self.room = math.inf if is_sent else PROBE_SPANS_MAX
            self._failed_s = -math.inf if is_sent else monotonic()
        return result

    def shutdown(self) -> None:
        self._exporter.shutdown()


def exporter_for(protocol: OtlpProtocol, url: str, headers: dict[str, str]) -> SpanExporter:
    """Create the exporter for a protocol.

    Each loads a large client library, so only the chosen one is imported.
    """
    match protocol:
        case OtlpProtocol.GRPC:
            from opentelemetry.exporter.otlp.proto.grpc import trace_exporter as over_grpc

            return over_grpc.OTLPSpanExporter(url, headers=headers or None)
        case OtlpProtocol.HTTP_PROTOBUF:
            from opentelemetry.exporter.otlp.proto.http import trace_exporter as over_http

            return over_http.OTLPSpanExporter(url, headers=headers or None, session=_session())
        case OtlpProtocol.HTTP_JSON:
            return _JsonExporter(url, headers)


def _session() -> Any:
    """Create a `requests` session that verifies certificates alike in all Python versions."""
    from requests import Session
    from requests.adapters import HTTPAdapter

    # The context begins without CAs: the exporter names a file for each request.
    context = with_usual_trust(ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT))
    session, adapter = Session(), HTTPAdapter()
    cast("Any", adapter).poolmanager.connection_pool_kw["ssl_context"] = context
    session.mount("https://", adapter)
    return session


class _JsonExporter(SpanExporter):
    """Exports spans as OTLP/JSON, for which OpenTelemetry has no stable exporter."""

    def __init__(self, url: str, headers: dict[str, str]) -> None:
        self._url = url
        self._headers = headers | {"content-type": "application/json"}
        self._ca_file = next(filter(None, map(os.environ.get, _CA_VARIABLES)), None)

    @cached_property
    def _context(self) -> ssl.SSLContext | None:
        return client_context(self._ca_file) if self._url.startswith("https:") else None

    def export(self, spans: Sequence[ReadableSpan]) -> SpanExportResult:
        """Send the spans. Raises OSError, which the batch processor logs."""
        text = MessageToJson(encode_spans(spans), indent=None, use_integers_for_enums=True)
        body = json.dumps(json.loads(text, object_hook=_with_hex_ids)).encode()
        request = Request(self._url, body, self._headers)
        with urlopen(request, timeout=JSON_TIMEOUT_S, context=self._context):
            return SpanExportResult.SUCCESS


def _with_hex_ids(fields: dict[str, Any]) -> dict[str, Any]:
    """Write the ids in hexadecimal, as OTLP demands. The JSON of protobuf has base64."""
    return fields | {name: b64decode(fields[name]).hex() for name in _IDS & fields.keys()}
