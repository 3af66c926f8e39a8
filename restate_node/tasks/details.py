"""What `unset_fields`, `changed_fields` and `time_zones` share.

Each carries a detail that the JSON of a value lacks, in a header: JSON, compressed, in Base64. That
form is stored with waiting jobs.
"""

from __future__ import annotations

import json
import zlib
from base64 import b64decode, b64encode
from collections.abc import Generator
from contextlib import contextmanager
from types import NoneType
from typing import Any, Final

HEADER_BYTES_MAX: Final = 240 * 1024
"""The size limit of all three. A node keeps 256 KiB of a record free for headers."""
TEXT_BYTES_MAX: Final = 32 * 1024 * 1024
"""The size limit of a decompressed header, which is smaller than the arguments that it describes.
"""
ATOMS: Final = frozenset[type]((str, int, float, bool, NoneType))
"""The types whose values have neither parts nor details."""


def encode_header(document: object, bytes_max: int, if_too_large: str) -> str:
    """The header for a JSON value. Raises ValueError with the given text."""
    if len(header := b64encode(zlib.compress(json.dumps(document).encode()))) > bytes_max:
        raise ValueError(if_too_large)
    return header.decode()


@contextmanager
def decoded_header(header: str, what: str) -> Generator[Any]:
    """Yield the JSON value of a header. Raises TypeError if the block cannot use it."""
    try:
        yield json.loads(zlib.decompressobj().decompress(b64decode(header), TEXT_BYTES_MAX))
    except (ValueError, AttributeError, OSError, zlib.error):
        raise TypeError(f"the header with the {what} of the job cannot be read") from None


def is_model(kind: object) -> bool:
    """Whether this is the class of a Pydantic model. The test needs no import of Pydantic."""
    return isinstance(kind, type) and hasattr(kind, "model_validate_json")
