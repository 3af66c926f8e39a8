"""The random seed that Restate has given to a handler. No table has it, but it follows from them.

A handler that has begun derives ids and values from its seed, so it needs the same one here.

    the partition's feature `unique_random_seeds`     the seed is
    was off when the call arrived                     SipHash-1-3 of the id, with a key of zeros
    was on: always since 1.8, by an option in 1.7     the finalizer of SplitMix64, of id and time

No table says since when the feature is on. A restart may have kept the seed of its original.
"""

from __future__ import annotations

import re
from typing import Final

_MASK: Final = (1 << 64) - 1
_SIP_STATE: Final = b"somepseudorandomlygeneratedbytes"


def release_of(version: str | None) -> tuple[int, int]:
    """The major and the minor number of a version; zeros if it has none."""
    found = re.match(r"(\d+)\.(\d+)", version or "")
    return (int(found[1]), int(found[2])) if found else (0, 0)


def known_seed(
    invocation: bytes, created_ms: int, version: str | None, *, is_unique: bool, is_restart: bool
) -> int | None:
    """The seed of an invocation that this version has created, or None if it is unknown.

    `is_unique` says whether its partition has the feature now.
    """
    release = release_of(version)
    if not is_unique:
        return seed_of_id(invocation)
    if is_restart or release == (1, 7):
        return None
    return seed_of_id(invocation) if release < (1, 7) else seed_of_time(invocation, created_ms)


def seed_of_time(invocation: bytes, created_ms: int) -> int:
    high, low = int.from_bytes(invocation[8:16]), int.from_bytes(invocation[16:])
    value = high ^ _rotated(low, 21) ^ _rotated(created_ms, 43)
    for shift, factor in ((30, 0xBF58476D1CE4E5B9), (27, 0x94D049BB133111EB)):
        value = (value ^ value >> shift) * factor & _MASK
    return value ^ value >> 31


def seed_of_id(invocation: bytes) -> int:
    message = len(invocation).to_bytes(8, "little") + invocation
    words = [int.from_bytes(message[at : at + 8], "little") for at in range(0, len(message), 8)]
    a, b, c, d = (int.from_bytes(_SIP_STATE[at : at + 8]) for at in range(0, 32, 8))
    for word in (*words, len(message) << 56):
        a, b, c, d = _sip_round(a, b, c, d ^ word)
        a ^= word
    c ^= 0xFF
    for _ in range(3):
        a, b, c, d = _sip_round(a, b, c, d)
    return a ^ b ^ c ^ d


def _sip_round(a: int, b: int, c: int, d: int) -> tuple[int, int, int, int]:
    a, c = a + b & _MASK, c + d & _MASK
    b, d = _rotated(b, 13) ^ a, _rotated(d, 16) ^ c
    a, c = _rotated(a, 32) + d & _MASK, c + b & _MASK
    return a, _rotated(b, 17) ^ c, _rotated(c, 32), _rotated(d, 21) ^ a


def _rotated(value: int, bits: int) -> int:
    return (value << bits | value >> 64 - bits) & _MASK
