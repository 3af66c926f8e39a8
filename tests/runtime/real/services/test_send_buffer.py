"""The bytes of a request that wait for their connection."""

from __future__ import annotations

import random
import tracemalloc

from restate_node.runtime.real.services.send_buffer import COPIED_BYTES_MAX, SendBuffer

LARGE = COPIED_BYTES_MAX + 1


def test_bytes_leave_in_their_order() -> None:
    """Goal: nothing is lost, doubled or reordered. How: pieces and frames of random sizes."""
    rng = random.Random(1)
    for _ in range(100):
        out, added, taken = SendBuffer(), b"", b""
        for _ in range(20):
            piece = rng.randbytes(rng.choice((0, 1, 100, COPIED_BYTES_MAX, LARGE)))
            out.add(piece)
            added += piece
            assert out.size_bytes == len(added) - len(taken)
            taken += out.take(rng.choice((1, 5000, LARGE * 2)))
        while data := out.take(16_384):
            taken += data
        assert taken == added
        assert out.size_bytes == 0


def test_small_pieces_leave_together() -> None:
    """Goal: many small messages are few frames. How: take more than one."""
    out = SendBuffer()
    out.add(b"ab")
    out.add(b"cd")
    assert out.take(16) == b"abcd"


def test_a_large_piece_is_not_copied() -> None:
    """Goal: a value that waits for a slow service is in memory once."""
    value, out = bytes(100 * LARGE), SendBuffer()
    tracemalloc.start()
    try:
        out.add(value)
        while out.take(16_384):
            pass
        assert tracemalloc.get_traced_memory()[1] < LARGE
    finally:
        tracemalloc.stop()


def test_cleared_bytes_are_forgotten() -> None:
    """Goal: nothing is sent for an exchange that was aborted. How: clear, then take."""
    out = SendBuffer()
    out.add(bytes(LARGE))
    out.clear()
    assert out.size_bytes == 0
    assert out.take(1) == b""
