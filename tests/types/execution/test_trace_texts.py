"""Trace headers of clients, and endpoints of operators."""

import pytest

from restate_node.types.execution.trace_context import SpanContext, parse_span_context
from restate_node.types.options.tracing import OtlpProtocol, TracingOptions

TRACE, SPAN = "ab" * 16, "cd" * 8


@pytest.mark.parametrize(
    ("parent", "state", "expected"),
    [
        (f"00-{TRACE}-{SPAN}-01", "a=b", SpanContext(TRACE, SPAN, True, "a=b")),
        (f"00-{TRACE}-{SPAN}-02", "a\r\nb: c", SpanContext(TRACE, SPAN, False)),
        (f"01-{TRACE}-{SPAN}-03-more", "a" * 513, SpanContext(TRACE, SPAN)),
        (f"00-{TRACE}-{SPAN}-01-more", "", None),
        (f"ff-{TRACE}-{SPAN}-01", "", None),
        (f"00-{'0' * 32}-{SPAN}-01", "", None),
        (f"00-{TRACE}-{'0' * 16}-01", "", None),
        ("00-1-2-01", "a=b", None),
    ],
)
def test_headers(parent: str, state: str, expected: SpanContext | None) -> None:
    """Goal: only a valid context continues. How: parse, write, and parse again."""
    assert parse_span_context({"traceparent": parent, "tracestate": state}) == expected
    assert expected is None or parse_span_context(dict(expected.headers())) == expected


@pytest.mark.parametrize(
    ("written", "protocol", "url"),
    [
        ("c:4317", OtlpProtocol.GRPC, "http://c:4317"),
        ("grpc://[::1]:1/", OtlpProtocol.GRPC, "http://[::1]:1"),
        ("https://c", OtlpProtocol.GRPC, "https://c"),
        ("otlp+https://c/v1/traces?a", OtlpProtocol.HTTP_PROTOBUF, "https://c/v1/traces?a"),
        ("otlp+http+json://c/t", OtlpProtocol.HTTP_JSON, "http://c/t"),
    ],
)
def test_endpoints(written: str, protocol: OtlpProtocol, url: str) -> None:
    """Goal: the scheme chooses the protocol, and the special option wins. How: a table."""
    assert TracingOptions(endpoint="other", services_endpoint=written).receiver() == (protocol, url)


@pytest.mark.parametrize(
    "written", ["ftp://c", "http://", "http://c:x", "http://[", "u:p@c", "a b"]
)
def test_malformed_endpoints(written: str) -> None:
    """Goal: the error names the option and its forms. How: a table."""
    with pytest.raises(ValueError, match=r"tracing-endpoint: .*; write http://host:4317"):
        TracingOptions(endpoint=written).receiver()
