"""Text for terminals.

Users choose names, keys and error messages, and terminals obey some characters: `visible` shows
those instead, as the escapes that both JSON and TOML read (`\\u001b`).

Some terminals and pipes have an encoding without all letters, such as ASCII or Latin-1. There,
marks of tables and headings become plain ones, and letters become the same escapes. So a document
that is saved from such a terminal keeps its values.
"""

from __future__ import annotations

import codecs
import io
import re
import sys
from typing import Final

_HANDLER: Final = "restate-plain"
_OBEYED: Final = re.compile(r"[\x00-\x1f\x7f-\x9f\u2028-\u202e\u2066-\u2069]")
"""The characters that terminals obey: control characters, line ends, and marks that reverse the
direction of what follows."""
_SHORT: Final = {"\n": "\\n", "\r": "\\r", "\t": "\\t"}
_PLAIN: Final = {
    **dict.fromkeys("─═", "-"),
    **dict.fromkeys("│║", "|"),
    **dict.fromkeys("├└┌┐┘┴┬┤┼", "+"),
    **dict.fromkeys("▶►›→⇥", ">"),
    **dict.fromkeys("◀◄‹←", "<"),
    **dict.fromkeys("·•░", "."),
    **dict.fromkeys("☠🔌", "!"),
    **dict.fromkeys("⚙█", "#"),
    "▲": "^",
    "…": "...",
    "µ": "u",
    "✅": "+",
    "🤷": "-",
    "\ufe0f": "",  # asks for the coloured form of the mark before it
}


def visible(text: str) -> str:
    """Escape line breaks and control characters, so that the text prints safely on one line."""
    return _OBEYED.sub(lambda found: _SHORT.get(found[0]) or _escape(found[0]), text)


def print_any_text() -> None:
    """Make standard output and error accept characters that their encoding lacks."""
    codecs.register_error(_HANDLER, _plain)
    for stream in (sys.stdout, sys.stderr):
        if isinstance(stream, io.TextIOWrapper):
            stream.reconfigure(errors=_HANDLER)


def save_documents_as_utf8() -> None:
    """Make standard output UTF-8 unless it is a terminal: TOML must be UTF-8 in any locale."""
    stream = sys.stdout
    if isinstance(stream, io.TextIOWrapper) and not stream.isatty():
        stream.reconfigure(encoding="utf-8")


def _plain(error: UnicodeError) -> tuple[str, int]:
    if not isinstance(error, UnicodeEncodeError):
        raise error
    lacking = error.object[error.start : error.end]
    return "".join(_PLAIN.get(letter, _escape(letter)) for letter in lacking), error.end


def _escape(letter: str) -> str:
    units = letter.encode("utf-16-be", "surrogatepass")
    return "".join(f"\\u{units[at : at + 2].hex()}" for at in range(0, len(units), 2))
