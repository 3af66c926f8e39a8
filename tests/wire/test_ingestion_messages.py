"""The bytes of ingestion requests."""

from __future__ import annotations

import pytest

from restate_node.types.messages.ingestion import Defaults, ErrorKind, Record, Start, StreamError
from restate_node.wire.ingestion import IngestionReader, frame
from restate_node.wire.pb.ingestion_pb2 import IngestionInvocation, IngestionRequest


def test_requests_arrive_in_any_pieces() -> None:
    """Goal: an empty field differs from a missing one. How: feed three requests byte by byte."""
    sent = [
        IngestionRequest(start={"producer_id": "p"}),
        IngestionRequest(defaults={"service": "S", "idempotency_key": "ignored"}),
        IngestionRequest(invocation={"offset": 3, "key": "", "delay_ms": 9, "payload": b"x"}),
    ]
    reader, found = IngestionReader(100), []
    for byte in b"".join(map(frame, sent)):
        reader.feed(bytes([byte]))
        found += iter(reader.next, None)
    assert found == [Start("p", False), Defaults("S"), Record(9, 3, b"x", key="")]


def test_records_have_the_fields_of_the_message() -> None:
    """Goal: the decoder can pass fields by name. How: compare the names."""
    names = set(IngestionInvocation.DESCRIPTOR.fields_by_name)
    assert names ^ set(Record.__struct_fields__) == {"delay_ms", "size_bytes"}


@pytest.mark.parametrize(
    ("sent", "kind", "text"),
    [
        ("00 00000000", ErrorKind.GO_AWAY, "empty"),
        ("00 00000001 ff", ErrorKind.GO_AWAY, "not an IngestionRequest"),
        ("00 00000005 1a03 3201ff", ErrorKind.GO_AWAY, "not an IngestionRequest"),
        ("00 00000065", ErrorKind.GO_AWAY, "larger than 100"),
        ("01 00000001", ErrorKind.GO_AWAY, "compressed"),
        ("00 00000004 0a02 1807", ErrorKind.BAD_REQUEST, "mode 7"),
    ],
)
def test_bad_messages(sent: str, kind: ErrorKind, text: str) -> None:
    """Goal: a clear error, as early as possible. How: a table of bytes."""
    reader = IngestionReader(100)
    reader.feed(bytes.fromhex(sent))
    with pytest.raises(StreamError, match=text) as raised:
        reader.next()
    assert raised.value.kind is kind
