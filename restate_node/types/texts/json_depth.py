"""Bounds the nesting of a JSON text, without recursion.

    {"items": {"items": {"type": "string"}}}    ── two levels ──▶    {"items": {"items": {}}}

Python decodes, compares and encodes values recursively, so the depth that it can handle depends on
the stack of the caller. A node could write a value that it cannot read again. Only JSON from users
can be that deep: a handler's schema, in which `{}` allows any value, or a schedule's input.
"""

from __future__ import annotations

import re
from typing import Final, TypeVar

import msgspec

_Shape = TypeVar("_Shape")

_TOKEN: Final = re.compile(
    rb'(?:[^][{}"]++|"(?:[^"\\]++|\\.)*+"?)*+(?:(?P<opening>[\[{]++)|(?P<closing>[]}]++)|\Z)',
    re.DOTALL,
)
"""The text up to the next brackets outside of a string, and those of them that point one way."""
_AS_ARRAYS: Final = bytes.maketrans(b"{}", b"[]")
_OTHER_BYTES: Final = bytes(set(range(256)) - set(b'"[]{}'))


def decode_at_any_depth(text: bytes | memoryview, shape: type[_Shape], levels_max: int) -> _Shape:
    """Decode JSON. If it is nested too deeply for the stack, prune it to `levels_max` first."""
    try:
        return msgspec.json.decode(text, type=shape)
    except RecursionError:
        return msgspec.json.decode(pruned(bytes(text), levels_max), type=shape)


def pruned(text: bytes, levels_max: int) -> bytes:
    """The JSON text with all objects and arrays emptied that are deeper than `levels_max`."""
    if not _is_deeper(text, levels_max):
        return text
    parts: list[bytes] = []
    level = kept_from = 0
    for token in _TOKEN.finditer(text):
        before = level
        level += len(token["opening"] or b"") - len(token["closing"] or b"")
        if before <= levels_max < level:
            parts.append(text[kept_from : token.end() - (level - levels_max) + 1])
            kept_from = len(text)
        elif level <= levels_max < before:
            kept_from = token.end() - (levels_max - level) - 1
    return b"".join((*parts, text[kept_from:]))


def _is_deeper(text: bytes, levels: int) -> bool:
    """Whether JSON is nested deeper than `levels`.

    It does not loop over the tokens, because a text may have megabytes.
    """
    marks = text.replace(b"\\\\", b"").replace(b'\\"', b"").translate(_AS_ARRAYS, _OTHER_BYTES)
    brackets = b"".join(marks.replace(b'""', b"").split(b'"')[::2])
    if b"[" * (levels + 1) in brackets:
        return True
    for _ in range(levels):
        if not brackets:
            return False
        brackets = brackets.replace(b"[]", b"")
    return bool(brackets)
