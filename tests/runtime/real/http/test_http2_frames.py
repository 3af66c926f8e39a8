"""Splitting and joining frames never changes the content that a client sent."""

from __future__ import annotations

import pytest

from restate_node.runtime.real.http.http2_codes import FrameType
from restate_node.runtime.real.http.http2_frames import FrameReader, FrameTooLarge, goaway
from tests.runtime.real.http.http_world import frame

PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"


def data(payload: bytes, stream: int = 1, flags: int = 0) -> bytes:
    return frame(FrameType.DATA, payload, stream, flags)


def read(*pieces: bytes) -> bytes:
    reader, frames = FrameReader(), []
    for piece in pieces:
        reader.feed(piece)
        frames += iter(reader.next, None)
    return b"".join(frames)


@pytest.mark.parametrize(
    "other",
    [data(b"x", 3), frame(FrameType.HEADERS, b"x", 1), data(b"x", flags=1), data(bytes(16 * 1024))],
    ids=["stream", "type", "flags", "size"],
)
def test_only_plain_neighbours_are_joined(other: bytes) -> None:
    """Goal: other frames stay as and where they are. How: one of them between two pairs."""
    pair, joined = data(b"a") + data(b"b"), data(b"ab")
    assert read(PREFACE + pair + other + pair) == PREFACE + joined + other + joined


def test_pieces_of_any_size() -> None:
    """Goal: a payload is never read as a head. How: payloads look like frames; cut everywhere."""
    inner = data(b"a") + data(b"b") + goaway(1)
    sent = PREFACE + data(inner) + data(inner, stream=3) + frame(FrameType.SETTINGS) + data(inner)
    for size in range(1, len(sent)):
        assert read(*(sent[at : at + size] for at in range(0, len(sent), size))) == sent


def test_goaway_is_left_out() -> None:
    """Goal: `h2` does not see it, but all that follows. How: one between two frames."""
    assert read(PREFACE + data(b"a") + goaway(0) + data(b"b")) == PREFACE + data(b"a") + data(b"b")


def test_a_large_frame_is_not_waited_for() -> None:
    """Goal: a client cannot make the server hold 16 MiB. How: only the head of such a frame."""
    with pytest.raises(FrameTooLarge):
        read(PREFACE + data(bytes(16 * 1024 + 1))[:9])
