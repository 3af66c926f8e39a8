"""Random and damaged bytes: each decoder returns a value or raises a declared exception."""

from __future__ import annotations

import random
from collections.abc import Callable

import pytest

from restate_node.protocol.partition.rows.invocation_table import decode_invocation
from restate_node.protocol.partition.rows.journal_table import ENTRY, decode_entry, decode_event
from restate_node.protocol.partition.rows.outbox_table import OutboxMessage, write_message
from restate_node.protocol.partition.rows.promise_table import decode_promise
from restate_node.protocol.partition.rows.queue_table import decode_waiting, write_inbox
from restate_node.protocol.partition.rows.tables import CorruptTable, StateOwner
from restate_node.runtime.real.services.http2_client import Http2Client, Http2ProtocolError
from restate_node.types.execution.invocations import RAW_ID_BYTES, RawInvocationId
from restate_node.types.texts.decoding import UNDECODABLE
from restate_node.types.wal import Envelope, TruncateOutbox
from restate_node.wire.endpoint_manifest import BadManifest, parse_manifest
from restate_node.wire.frames import MalformedFrame, decode_frame, decode_handshake
from restate_node.wire.rpc_catalog import METHODS, decode_request
from restate_node.wire.storage_codec import CodecError, decode_any
from restate_node.wire.wal import decode_record, encode_record

INVOCATION = RawInvocationId(bytes(RAW_ID_BYTES))
MANIFEST = b"application/vnd.restate.endpointmanifest.v4+json"
OUTBOX = write_message(1, OutboxMessage(5, TruncateOutbox(7), 9))
INBOX = write_inbox(StateOwner(5, "Cart", "ada"), 1, INVOCATION)
SAMPLES = [
    b"",
    encode_record(Envelope(None, 5, TruncateOutbox(7), 9)),
    OUTBOX.value or b"",
    INBOX.key,
    ENTRY + INVOCATION + bytes(4),
    b'\x05{"version": 1, "services": [{"name": "A", "ty": "SERVICE", "handlers": []}]}',
    b"\x00\x00\x05\x01\x04\x00\x00\x00\x01\x88\x00\x01ab",
    b"\x91" * 20_000,  # nested arrays of msgpack
    b"\x05" + b"[" * 20_000,
]


def http2(data: bytes) -> None:
    client = Http2Client(100_000, 2_000)
    client.initiate()
    client.receive(b"\x00\x00\x00\x04\x00\x00\x00\x00\x00" + data)


DECODERS: dict[str, tuple[Callable[[bytes], object], tuple[type[Exception], ...]]] = {
    "records": (decode_record, ()),
    "frames": (decode_frame, (MalformedFrame,)),
    "greetings": (decode_handshake, (MalformedFrame,)),
    "metadata": (decode_any, (CodecError,)),
    "manifests": (lambda data: parse_manifest(MANIFEST.decode(), data[1:]), (BadManifest,)),
    "HTTP/2": (http2, (Http2ProtocolError,)),
    "invocations": (lambda data: decode_invocation(INVOCATION, data), (CorruptTable,)),
    "journal keys": (lambda data: decode_entry(data, bytes(20)), (CorruptTable,)),
    "journal values": (lambda data: decode_entry(SAMPLES[4], data), (CorruptTable,)),
    "events": (lambda data: decode_event(INVOCATION, data), (CorruptTable,)),
    "promises": (decode_promise, (CorruptTable,)),
    "inbox keys": (lambda data: decode_waiting(data, INVOCATION), (CorruptTable,)),
    **{
        f"request {method.number}": (
            lambda data, number=method.number: decode_request(number, memoryview(data)),
            UNDECODABLE,
        )
        for method in METHODS
    },
}


def changed(sample: bytes, chance: random.Random) -> bytes:
    """The sample, randomly truncated and with some bytes replaced."""
    data = bytearray(
        sample[: chance.randrange(len(sample) + 1)] if chance.random() < 0.5 else sample
    )
    for _ in range(chance.randrange(4) if data else 0):
        data[chance.randrange(len(data))] = chance.randrange(256)
    return bytes(data)


@pytest.mark.parametrize("name", DECODERS)
def test_only_declared_errors(name: str) -> None:
    """Goal: no bytes end a node, a connection or a query in another way than foreseen. How: samples
    of several formats for each decoder, whole, cut and changed.
    """
    decode, declared = DECODERS[name]
    chance = random.Random(name)
    for data in [*SAMPLES, *(changed(chance.choice(SAMPLES), chance) for _ in range(300))]:
        try:
            decode(data)
        except declared:
            pass
        except BaseException as error:
            raise AssertionError(f"{error!r} for {data[:60].hex()}") from error
