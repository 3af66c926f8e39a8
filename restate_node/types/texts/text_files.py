"""Decodes the files that users write: options, tokens, keys, certificates and documents.

Such a file is UTF-8 with or without a byte-order mark, or UTF-16 with one, as Windows PowerShell
writes it. Applications import this module, so it MUST need only the standard library.
"""

from __future__ import annotations

from codecs import BOM_UTF8, BOM_UTF16_BE, BOM_UTF16_LE
from typing import Final

UTF16_MARKS: Final = (BOM_UTF16_LE, BOM_UTF16_BE)


class NotText(UnicodeDecodeError):
    """A file is neither UTF-8 nor UTF-16."""

    def __str__(self) -> str:
        return "it is neither UTF-8 nor UTF-16 with a byte-order mark: save it as UTF-8"


def file_text(content: bytes) -> str:
    """The text of a file, without its byte-order mark. Raises NotText."""
    try:
        return content.decode("utf-16" if content.startswith(UTF16_MARKS) else "utf-8-sig")
    except UnicodeDecodeError as error:
        raise NotText(*error.args) from None


def plain_pem(content: bytes) -> bytes:
    """Normalize a PEM file for TLS libraries: convert UTF-16, and remove all byte-order marks.

    Concatenated files may have several such marks. Comments may have any encoding, so nothing is
    rejected here.
    """
    if content.startswith(UTF16_MARKS):
        content = content.decode("utf-16", "replace").encode()
    return content.replace(BOM_UTF8, b"")
