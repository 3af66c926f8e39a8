"""The text form of ids: `inv_1dKVwq1esFMP0Z3g5RNbe9aswouFDRIBOm`, `dp_16aTqrSVMy9rxaxXxXiARiSd`.

    <prefix> _ <scheme version 1> <payload>
    payload: base 62 over 0-9a-zA-Z, zero padded to 11 characters (64 bits) or 22 (128 bits)

The bytes of the number are reversed before it is written in base 62. The reference implementation
does this, and tools exchange ids, so it is a contract. An invocation id is its partition key (64
bits) followed by its uuid (128 bits), so a node can route it without a look-up.
"""

from __future__ import annotations

import hashlib
from dataclasses import dataclass
from enum import Enum
from functools import lru_cache

_ALPHABET = "0123456789abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ"
_PAIRS = tuple(high + low for high in _ALPHABET for low in _ALPHABET)
_DIGIT = {character: value for value, character in enumerate(_ALPHABET)}
_U64_BYTES, _U64_CHARACTERS = 8, 11
_U128_BYTES, _U128_CHARACTERS = 16, 22
_INVOCATION_PREFIX = "inv_1"
_STATE_PATCH_PREFIX = "mut_1"
_KEY_TEXTS_MAX = 256


class IdKind(Enum):
    """Resources whose id is one 128-bit number. The value is the prefix."""

    DEPLOYMENT = "dp"
    SUBSCRIPTION = "sub"
    SNAPSHOT = "snap"


@dataclass(frozen=True, slots=True, order=True)
class InvocationId:
    """The id of one invocation: its partition key and its uuid."""

    partition_key: int
    uuid: int

    def __str__(self) -> str:
        key = self.partition_key.to_bytes(_U64_BYTES, "big")
        return invocation_text(key, self.uuid.to_bytes(_U128_BYTES, "big"))

    @staticmethod
    def parse(text: str) -> InvocationId:
        """Parse the text form. Raises ValueError with the expected format."""
        payload = text.removeprefix(_INVOCATION_PREFIX)
        if payload == text or len(payload) != _U64_CHARACTERS + _U128_CHARACTERS:
            raise ValueError(f"{text[:64]!r} is not an invocation id: inv_1 and 33 characters")
        key = _decode(payload[:_U64_CHARACTERS], _U64_BYTES)
        return InvocationId(key, _decode(payload[_U64_CHARACTERS:], _U128_BYTES))


def invocation_text(partition_key: bytes, uuid: bytes) -> str:
    """The text form of an invocation id whose two numbers are given as big-endian bytes."""
    return _key_text(partition_key) + _encode(uuid, _U128_CHARACTERS)


def state_patch_id(partition_key: int, number: int) -> str:
    """The id of a state patch in an inbox, such as `mut_1…`, from its position there. Restate uses
    the same prefix, for "mutation".
    """
    invocation = str(InvocationId(partition_key, number))
    return _STATE_PATCH_PREFIX + invocation.removeprefix(_INVOCATION_PREFIX)


def id_text(kind: IdKind, value: int) -> str:
    """The text form of an id, such as `dp_1...`."""
    return f"{kind.value}_1" + _encode(value.to_bytes(_U128_BYTES, "big"), _U128_CHARACTERS)


def parse_id(kind: IdKind, text: str) -> int:
    """Parse an id such as `dp_1...` to its 128-bit number. Raises ValueError with the expected
    format.
    """
    prefix = f"{kind.value}_1"
    payload = text.removeprefix(prefix)
    if payload == text or len(payload) != _U128_CHARACTERS:
        raise ValueError(f"{text[:64]!r} is not such an id: {prefix} and 22 characters")
    return _decode(payload, _U128_BYTES)


def ulid(timestamp_ms: int, randomness: int) -> int:
    """A 128-bit id that sorts by time: 48 bits of milliseconds, 80 random bits."""
    assert 0 <= timestamp_ms < 1 << 48, f"{timestamp_ms} ms do not fit in 48 bits"
    assert 0 <= randomness < 1 << 80, "randomness does not fit in 80 bits"
    return timestamp_ms << 80 | randomness


def fingerprint_text(fingerprint: int) -> str:
    """The text form of a cluster fingerprint in error messages."""
    return _encode(fingerprint.to_bytes(_U64_BYTES, "big"), _U64_CHARACTERS)


def workflow_uuid(service: str, key: str, scope: str | None = None) -> int:
    """The uuid of a workflow run. It depends on service and key, because a workflow runs once per
    key.
    """
    return _digest("wf", scope, service, key)


def idempotent_uuid(
    service: str,
    handler: str,
    idempotency_key: str,
    object_key: str | None = None,
    scope: str | None = None,
) -> int:
    """The uuid of a call with an idempotency key. Equal calls have the same uuid, so they are one
    invocation.
    """
    return _digest("ik", scope, service, object_key, handler, idempotency_key)


def digest_of(*parts: bytes) -> int:
    """A 128-bit digest of all parts."""
    digest = hashlib.sha256(b",".join(parts)).digest()
    return int.from_bytes(digest[:_U128_BYTES], "big")


def _digest(*parts: str | None) -> int:
    return digest_of(*(part.encode() for part in parts if part is not None))


@lru_cache(_KEY_TEXTS_MAX)
def _key_text(partition_key: bytes) -> str:
    """Encode a partition key. Cached, because consecutive calls often have the same one."""
    return _INVOCATION_PREFIX + _encode(partition_key, _U64_CHARACTERS)


def _encode(number: bytes, width_characters: int) -> str:
    """Encode a number in base 62, four digits at a time, since each call needs its id as text."""
    remaining, text = int.from_bytes(number, "little"), ""
    while remaining:
        remaining, four = divmod(remaining, 62**4)
        text = f"{_PAIRS[four // 62**2]}{_PAIRS[four % 62**2]}{text}"
    return text.lstrip("0").zfill(width_characters)


def _decode(text: str, width_bytes: int) -> int:
    value = 0
    for character in text:
        if character not in _DIGIT:
            raise ValueError(f"{character!r} is not a base-62 digit (0-9, a-z, A-Z)")
        value = value * 62 + _DIGIT[character]
    if value >= 1 << (8 * width_bytes):
        raise ValueError(f"{text!r} is larger than {8 * width_bytes} bits")
    return int.from_bytes(value.to_bytes(width_bytes, "little"), "big")
