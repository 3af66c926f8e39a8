"""Text for terminals.

Users choose names, keys and error messages, and terminals obey some characters: `visible` shows
those instead, as the escapes that both JSON and TOML read (`\\u001b`).
"""

from __future__ import annotations

import io
import re
import sys
from typing import Final

_OBEYED: Final = re.compile(r"[\x00-\x1f\x7f-\x9f\u2028-\u202e\u2066-\u2069]")
"""The characters that terminals obey: control characters, line ends, and marks that reverse the
direction of what follows."""
_SHORT: Final = {"\n": "\\n", "\r": "\\r", "\t": "\\t"}


def visible(text: str) -> str:
    """Escape line breaks and control characters, so that the text prints safely on one line."""
    return _OBEYED.sub(lambda found: _SHORT.get(found[0]) or f"\\u{ord(found[0]):04x}", text)


def print_any_text() -> None:
    """Make standard output and error escape the characters that their encoding lacks."""
    for stream in (sys.stdout, sys.stderr):
        if isinstance(stream, io.TextIOWrapper):
            stream.reconfigure(errors="backslashreplace")


def save_documents_as_utf8() -> None:
    """Make standard output UTF-8 unless it is a terminal: TOML and JSON are, in any locale."""
    stream = sys.stdout
    if isinstance(stream, io.TextIOWrapper) and not stream.isatty():
        stream.reconfigure(encoding="utf-8", errors=stream.errors)
