"""Joining DATA frames never changes the content that a client sent."""

from __future__ import annotations

import pytest

from restate_node.runtime.real.data_frames import DataFrameJoiner

PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"


def frame(payload: bytes, stream: int = 1, kind: int = 0, flags: int = 0) -> bytes:
    return len(payload).to_bytes(3) + bytes([kind, flags]) + stream.to_bytes(4) + payload


@pytest.mark.parametrize(
    "other",
    [frame(b"x", stream=3), frame(b"x", kind=1), frame(b"x", flags=1), frame(bytes(16 * 1024))],
    ids=["stream", "type", "flags", "size"],
)
def test_only_plain_neighbours_are_joined(other: bytes) -> None:
    """Goal: other frames stay as and where they are. How: one of them between two pairs."""
    pair, joined = frame(b"a") + frame(b"b"), frame(b"ab")
    assert (
        DataFrameJoiner().feed(PREFACE + pair + other + pair) == PREFACE + joined + other + joined
    )


def test_pieces_of_any_size() -> None:
    """Goal: a payload is never read as a head. How: payloads look like frames; cut everywhere."""
    inner = frame(b"a") + frame(b"b")
    sent = PREFACE + frame(inner) + frame(inner, stream=3) + frame(b"", kind=4) + frame(inner)
    for size in range(1, len(sent)):
        joiner = DataFrameJoiner()
        assert (
            b"".join(joiner.feed(sent[at : at + size]) for at in range(0, len(sent), size)) == sent
        )
