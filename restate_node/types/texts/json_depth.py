"""Bounds the nesting of a JSON text, without recursion.

    {"items": {"items": {"type": "string"}}}    ── two levels ──▶    {"items": {"items": {}}}

Python decodes, compares and encodes values recursively, so the depth that it can handle depends on
the stack of the caller. A node could write a value that it cannot read again. Only JSON from users
can be that deep: a handler's schema, in which `{}` allows any value, or a schedule's input.
"""

from __future__ import annotations

import re
from typing import Final

_TOKEN: Final = re.compile(rb'"(?:[^"\\]++|\\.)*+"?|[][{}]', re.DOTALL)
_AS_ARRAYS: Final = bytes.maketrans(b"{}", b"[]")
_OTHER_BYTES: Final = bytes(set(range(256)) - set(b'"[]{}'))


def pruned(text: bytes, levels_max: int) -> bytes:
    """The text, in which the objects and arrays inside of `levels_max` others are empty."""
    if not _is_deeper(text, levels_max):
        return text
    parts: list[bytes] = []
    level = kept_from = 0
    for token in _TOKEN.finditer(text):
        if token[0] in (b"[", b"{"):
            if level == levels_max:
                parts.append(text[kept_from : token.end()])
                kept_from = len(text)
            level += 1
        elif token[0] in (b"]", b"}"):
            level -= 1
            if level == levels_max:
                kept_from = token.start()
    return b"".join((*parts, text[kept_from:]))


def _is_deeper(text: bytes, levels: int) -> bool:
    """Without a loop over the tokens, because a text may have megabytes."""
    marks = text.replace(b"\\\\", b"").replace(b'\\"', b"").translate(_AS_ARRAYS, _OTHER_BYTES)
    brackets = b"".join(marks.replace(b'""', b"").split(b'"')[::2])
    for _ in range(levels):
        if not brackets:
            return False
        brackets = brackets.replace(b"[]", b"")
    return bool(brackets)
