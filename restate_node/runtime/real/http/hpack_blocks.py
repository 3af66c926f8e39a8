"""Blocks of headers in HTTP/2 (RFC 7541): encodes them, and checks whether they are whole.

The encoder writes plain literals, without the table and Huffman codes. That makes a request
about 250 bytes longer. In return the bytes of a field are the same in all requests, and are cached.

`jh2` decodes, and reads beyond the end of an incomplete block. It then panics, and Rust prints that
with a stack on standard error, before Python can catch it. So `is_whole` first checks the lengths
within a block. Most heads of services refer to headers that were sent before, one byte each.
"""

from __future__ import annotations

from collections.abc import Iterable
from functools import lru_cache
from typing import Final

NO_TABLE: Final = b"\x20"
"""At the start of a block, this sets the size of the table to 0."""
CACHED_FIELDS_MAX: Final = 128
_CONTINUES: Final = 0x80
"""This bit in a byte of a number means that another byte follows."""


def encode_block(fields: Iterable[tuple[str, str]]) -> bytes:
    """The block for these names and values."""
    return b"".join(map(_encode_field, fields))


@lru_cache(maxsize=CACHED_FIELDS_MAX)
def _encode_field(field: tuple[str, str]) -> bytes:
    name, value = field[0].encode(), field[1].encode()
    return b"".join((b"\0", _encode_length(len(name)), name, _encode_length(len(value)), value))


@lru_cache(maxsize=CACHED_FIELDS_MAX)
def _encode_length(length: int) -> bytes:
    if length < 0x7F:
        return length.to_bytes()
    digits, rest = [0x7F], length - 0x7F
    while rest >= _CONTINUES:
        digits.append(rest & 0x7F | _CONTINUES)
        rest >>= 7
    return bytes((*digits, rest))


def is_whole(block: bytes) -> bool:
    """Whether an HPACK block is complete: none of its integers or strings is cut off."""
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
    """Decode the HPACK integer at `at`. Returns it with the position of the next byte."""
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
