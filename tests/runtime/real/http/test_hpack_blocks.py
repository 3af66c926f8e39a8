"""Blocks of headers: their encoding, and the check that protects the decoder from panics."""

from __future__ import annotations

import random

import pytest
from jh2 import _hazmat as hpack  # pyright: ignore[reportMissingTypeStubs]

from restate_node.runtime.real.http.hpack_blocks import encode_block, is_whole

TELLING: tuple[int, ...] = (0x00, 0x01, 0x0F, 0x10, 0x1F, 0x20, 0x3F, 0x40, 0x7F, 0x81, 0x88, 0xFF)
"""Bytes that begin a field or a number."""


def test_every_proper_beginning_of_a_field_is_cut_short() -> None:
    """Goal: neither too strict nor too lax. How: one encoded head, cut at each byte; it is whole
    where a field ends, and there the decoder agrees.
    """
    fields = [(b":status", b"200", False), (b"x-long", b"v" * 200, False), (b"date", b"x", True)]
    block = bytes(hpack.Encoder().encode(fields, None))
    whole = [size for size in range(len(block) + 1) if is_whole(block[:size])]
    assert len(whole) == len(fields) + 1 and whole[-1] == len(block)
    for count, size in enumerate(whole):
        assert len(hpack.Decoder().decode(block[:size], True)) == count


@pytest.mark.parametrize("seed", range(4))
def test_the_decoder_survives_whole_blocks(seed: int) -> None:
    """Goal: an accepted block decodes to fields or raises a declared error. How: random blocks."""
    rng = random.Random(seed)
    for _ in range(5_000):
        block = bytes(rng.choice(TELLING) for _ in range(rng.randint(1, 10)))
        if is_whole(block):
            try:
                hpack.Decoder().decode(block, True)
            except hpack.HPACKError:
                continue


@pytest.mark.parametrize("length", [0, 126, 127, 128, 254, 255, 256, 16_510, 16_511])
def test_another_decoder_reads_our_blocks(length: int) -> None:
    """Goal: all lengths are right. How: those at which a length needs another byte."""
    fields = [(":path", "/é"), ("x-long", "v" * length), ("n" * 200, "")]
    decoded = hpack.Decoder().decode(encode_block(fields), True)
    assert decoded == [(name.encode(), value.encode(), False) for name, value in fields]
