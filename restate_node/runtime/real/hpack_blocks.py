"""Whether a block of compressed headers (RFC 7541) is whole.

`jh2` reads beyond the end of an incomplete block. It then panics, and Rust prints that with a stack
on standard error, before Python can catch it. So this module first checks the lengths within a
block. Most heads of services refer to headers that were sent before, one byte each.
"""

from __future__ import annotations

from typing import Final

_CONTINUES: Final = 0x80
"""This bit in a byte of a number means that another byte follows."""


def is_whole(block: bytes) -> bool:
    """Whether each number and each text ends within the block."""
    at, size = 0, len(block)
    while at < size:
        first = block[at]
        if 0x80 < first < 0xFF:
            at += 1
            continue
        try:
            at = _field_end(block, at, first)
        except IndexError:
            return False
    return at == size


def _field_end(block: bytes, at: int, first: int) -> int:
    """The position after a header field. Raises IndexError if a number is incomplete."""
    if first & 0x80:
        return _number(block, at, 0x7F)[1]
    if first & 0x60 == 0x20:  # another size of the table of headers
        return _number(block, at, 0x1F)[1]
    name, at = _number(block, at, 0x3F if first & 0x40 else 0x0F)
    if name == 0:
        at = _text_end(block, at)
    return _text_end(block, at)


def _text_end(block: bytes, at: int) -> int:
    length, at = _number(block, at, 0x7F)
    return at + length


def _number(block: bytes, at: int, prefix: int) -> tuple[int, int]:
    """The number, and the position behind it."""
    number = block[at] & prefix
    at += 1
    if number < prefix:
        return number, at
    shift = 0
    while True:
        byte = block[at]
        at += 1
        number += (byte & 0x7F) << shift
        shift += 7
        if not byte & _CONTINUES:
            return number, at
