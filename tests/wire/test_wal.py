"""Records of partitions: written ones can be read, and unreadable ones are errors with a reason."""

from __future__ import annotations

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as some

from restate_node.types.data_format import Format
from restate_node.types.ids import (
    GenerationalNodeId,
    LeaderEpoch,
    PartitionId,
    PlainNodeId,
    Version,
)
from restate_node.types.partitions import KeyRange
from restate_node.types.producers import IngressProducer, PartitionProducer, SelfProposal
from restate_node.types.wal import (
    AnnouncedReplicas,
    AnnounceLeader,
    Command,
    Dedup,
    Envelope,
    PatchState,
    UndecodableRecord,
)
from restate_node.wire.wal import (
    TAGS,
    decode_record,
    encode_record,
    format_of_record,
)

KEY_MAX = (1 << 64) - 1
ANNOUNCEMENT = AnnounceLeader(
    GenerationalNodeId(PlainNodeId(2), 7),
    LeaderEpoch(4),
    KeyRange(0, KEY_MAX),
    Version(9),
    AnnouncedReplicas(Version(2), "{node: 2}", (2, 3)),
    None,
)
PATCH = PatchState("Box", "k", {"a": b"1", "b": b""}, "v")
LONGER = msgspec.msgpack.encode([None, 7, ["patch-state", "s", "k", {}, None, "new"]])
"""A command with a field that this release does not know."""


@pytest.mark.parametrize("command", [ANNOUNCEMENT, PATCH, PatchState("s", "", {})])
@pytest.mark.parametrize(
    "dedup",
    [
        None,
        SelfProposal(LeaderEpoch(3), 0),
        IngressProducer(b"p" * 16, KEY_MAX),
        PartitionProducer(PartitionId(5), 12),
    ],
)
def test_round_trip(dedup: Dedup | None, command: Command) -> None:
    """Goal: nothing is lost on the way. How: every writer with every command."""
    envelope = Envelope(dedup, KEY_MAX, command)
    assert decode_record(memoryview(encode_record(envelope))) == envelope


@pytest.mark.parametrize(
    ("record", "reason"),
    [
        (b"", "empty"),
        (b"\x00rest", "damaged"),
        (b"\x63rest", "format 99"),
        (b"\x63rest", "newer release"),
        (b"\x01" + LONGER, "more than is known"),
        (b"\x01" + LONGER, "newer release"),
        (b"\x01" + msgspec.msgpack.encode([None, 1, ["fly", 2]]), "'fly' is not known"),
        (b"\x01" + msgspec.msgpack.encode([None, 1, ["fly", 2]]), "newer release"),
        (b"\x01" + msgspec.msgpack.encode([None, 1, ["patch-state", 2]]), "damaged"),
        (b"\x01" + msgspec.msgpack.encode([None, -1, PATCH]), "damaged: Expected `int` >= 0"),
        (b"\x01" + msgspec.msgpack.encode([["ingress", b"x", 1], 1, PATCH]), "damaged"),
        (b"\x01" + msgspec.msgpack.encode([["ingress", bytes(17), 1], 1, PATCH]), "damaged"),
        (b"\x01" + msgspec.msgpack.encode([["partition", -1, 1], 1, PATCH]), "damaged"),
        (b"\x01" + msgspec.msgpack.encode([["self", -1, 1], 1, PATCH]), "damaged"),
        (b"\x01" + msgspec.msgpack.encode([["self", 1, -4], 1, PATCH]), "damaged"),
        (b"\x01\xc1", "damaged"),
        (b"\x01" + b"\x91" * 100_000, "damaged"),
        (encode_record(Envelope(None, 1, PATCH))[:-2], "damaged"),
    ],
)
def test_unreadable_records_say_why(record: bytes, reason: str) -> None:
    """Goal: the reader stops with a reason. How: a table of broken records."""
    decoded = decode_record(record)
    assert isinstance(decoded, UndecodableRecord)
    assert reason in decoded.reason
    assert decoded.is_newer is ("newer release" in decoded.reason)


def test_known_tags_are_those_of_the_commands() -> None:
    """Goal: a known command is never called unknown. How: compare with the union itself."""
    commands: tuple[type[msgspec.Struct], ...] = Command.__args__
    assert {str(command.__struct_config__.tag) for command in commands} == TAGS


@given(some.binary(max_size=200))
def test_noise_never_raises(noise: bytes) -> None:
    """Goal: the decoder is total. How: random bytes behind a good and a random format byte."""
    for record in (noise, b"\x01" + noise):
        assert isinstance(decode_record(record), Envelope | UndecodableRecord)


@given(some.data())
def test_a_damaged_record_never_raises(data: some.DataObject) -> None:
    """Goal: a flipped byte is survived. How: change one byte of a good record."""
    envelope = Envelope(SelfProposal(LeaderEpoch(1), 2), 3, ANNOUNCEMENT)
    record = bytearray(encode_record(envelope))
    record[data.draw(some.integers(0, len(record) - 1))] = data.draw(some.integers(0, 255))
    assert isinstance(decode_record(bytes(record)), Envelope | UndecodableRecord)


@pytest.mark.parametrize("stored", list(Format))
def test_a_record_of_each_format_is_read(stored: Format) -> None:
    """Goal: old logs stay readable, and keep their format. How: the bytes of a state patch."""
    record = bytes([stored]) + msgspec.msgpack.encode([None, 7, ["patch-state", "s", "k", {}]])
    assert decode_record(record) == Envelope(None, 7, PatchState("s", "k", {}))
    assert format_of_record(record) == stored
