"""Hides the headers for services in documents of the metadata store: most of them are secrets.

    "additional_headers": {"x-key": "4711"}  ─▶  "additional_headers": {"x-key": "***"}

Such a document must not be written back, because services would then get `***`.
"""

from __future__ import annotations

from restate_node.tools.ctl.output.render import Json
from restate_node.types.options.settings import HIDDEN

_HEADERS = "additional_headers"


def without_headers(document: Json) -> Json:
    """Redact the values of the headers for services in a document. Their names stay."""
    if isinstance(document, list):
        return [without_headers(element) for element in document]
    if not isinstance(document, dict):
        return document
    return {
        key: dict.fromkeys(value, HIDDEN)
        if key == _HEADERS and isinstance(value, dict)
        else without_headers(value)
        for key, value in document.items()
    }


def hides_headers(document: Json) -> bool:
    """Whether the document was printed with its header values hidden."""
    if isinstance(document, list):
        return any(hides_headers(element) for element in document)
    if not isinstance(document, dict):
        return False
    headers = document.get(_HEADERS)
    if isinstance(headers, dict) and HIDDEN in headers.values():
        return True
    return any(hides_headers(value) for value in document.values())
