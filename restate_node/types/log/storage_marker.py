"""A marker in the log store that names its node, so that a lost or exchanged disk is noticed.

A log server that was writable and finds no marker has lost records that it promised to keep. It
must not return as an empty server that other nodes trust: quorums would count copies that do not
exist.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

import msgspec

from restate_node.types.data_format import Format
from restate_node.types.ids import PlainNodeId
from restate_node.types.texts.decoding import UNDECODABLE

RESTORE_ADVICE: Final = "restore the node's whole data directory from one copy"
"""The advice for a node without peers that has lost its log store. The stores of a node fit
together only as they were at one time."""


@dataclass(frozen=True, slots=True)
class StorageMarker:
    """Written once, when a node provisions its log store. `created_at` is RFC 3339, UTC."""

    id: PlainNodeId
    created_at: str
    format: int = int(Format.FIRST)
    """The lowest format that can express the rows of this store (`types.data_format`)."""


def encode_marker(marker: StorageMarker) -> bytes:
    return msgspec.json.encode(marker)


def decode_marker(raw: bytes) -> StorageMarker:
    """Decode a stored marker. Raises ValueError if the data is not a marker."""
    try:
        return msgspec.json.decode(raw, type=StorageMarker)
    except UNDECODABLE as error:
        raise ValueError(f"the storage marker cannot be read: {error}") from None
