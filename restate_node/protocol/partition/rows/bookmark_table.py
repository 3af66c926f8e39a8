"""Bookmarks: how each producer identifies the last record that this partition has from it.

    bm | producer    offset u64 | the bytes of the producer

The highest offset alone cannot tell a duplicate from a new record at an offset that its source
uses again. With the bookmark, the producer can check that before it sends. Since format 3.
"""

from __future__ import annotations

from typing import Final

from restate_node.protocol.partition.rows.tables import Mutation, TableReader, read_highest
from restate_node.types.ids import PartitionId
from restate_node.types.messages.ingestion import LastRecord

BOOKMARK: Final = b"bm"
_OFFSET_BYTES: Final = 8


def write_bookmark(producer: bytes, offset: int, bookmark: bytes) -> Mutation:
    """Replace the bookmark of a producer."""
    return Mutation(BOOKMARK + producer, offset.to_bytes(_OFFSET_BYTES) + bookmark)


def read_last_record(
    tables: TableReader, partition: PartitionId, producer: bytes
) -> LastRecord | None:
    """A producer's last record, or None. Its bookmark is empty if the record had none."""
    if (highest := read_highest(tables, partition, producer)) is None:
        return None
    _, offset = highest
    row = tables.get(BOOKMARK + producer) or b""
    is_current = row.startswith(offset.to_bytes(_OFFSET_BYTES))
    return LastRecord(producer, offset, row[_OFFSET_BYTES:] if is_current else b"")
