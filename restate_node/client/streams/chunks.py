"""Turns what a step writes into chunks of JSON."""

from __future__ import annotations

import dataclasses
import json
import sys
from datetime import date, time
from decimal import Decimal
from enum import Enum
from typing import Any, Final
from uuid import UUID

from restate_node.types.execution.streams import CHUNK_BYTES_MAX

PIECE_CHARACTERS_MAX: Final = CHUNK_BYTES_MAX // 8
"""The most characters in one chunk of a long text. JSON takes up to six bytes for a character."""


class SerializationError(Exception):
    """No chunk can hold the value. The message says what to change."""


def chunks_of(value: object) -> list[bytes]:
    """Serialize a value as one chunk, or as several for a long text. Raises SerializationError."""
    try:
        encoded = _json_of(value)
    except Exception as error:  # A model may run any code to serialize itself.
        raise SerializationError(f"a chunk must be text or JSON: {error}") from None
    if len(encoded) <= CHUNK_BYTES_MAX:
        return [encoded]
    if not isinstance(value, str):
        raise SerializationError(f"a chunk is larger than {CHUNK_BYTES_MAX} bytes: divide it")
    if _fits_without_escapes(value):
        return [encoded]
    starts = range(0, len(value), PIECE_CHARACTERS_MAX)
    return [_json_of(value[start : start + PIECE_CHARACTERS_MAX]) for start in starts]


def _fits_without_escapes(text: str) -> bool:
    try:
        return len(text.encode()) <= CHUNK_BYTES_MAX
    except UnicodeEncodeError:
        return False


def _json_of(value: object) -> bytes:
    """Encode a value as JSON.

    A lone surrogate is escaped: an LLM may split an emoji between chunks.
    """
    return _encode(value).encode(errors="backslashreplace")


def _plain(value: Any) -> object:
    """Convert the classes of the SDK's default serde, and their usual fields, to JSON values."""
    if hasattr(value, "model_dump_json"):
        return json.loads(value.model_dump_json())
    if (msgspec := sys.modules.get("msgspec")) is not None and isinstance(value, msgspec.Struct):
        return json.loads(msgspec.json.encode(value))
    if dataclasses.is_dataclass(value):
        return {field.name: getattr(value, field.name) for field in dataclasses.fields(value)}
    if isinstance(value, date | time):
        return value.isoformat()
    if isinstance(value, UUID | Decimal):
        return str(value)
    if isinstance(value, Enum):
        return value.value
    raise TypeError(f"convert the {type(value).__qualname__}")


_encode: Final = json.JSONEncoder(ensure_ascii=False, allow_nan=False, default=_plain).encode
