"""The messages with which a leader compares the replicas of its partition.

leader ─ `wal.CompareRows` ─▶ each replica keeps a copy of its rows at the LSN of that record
       ─ HashRows ─▶ one sum for each bucket of keys; asked again until the replica has them
       ─ HashRows, with the buckets that differ ─▶ their keys, each with the hash of its row
       ─ EndComparison ─▶ the replica deletes its copy; it also does when the leader falls silent
"""

from __future__ import annotations

import msgspec

from restate_node.types.ids import PartitionId
from restate_node.types.log.offsets import Lsn


class HashRows(msgspec.Struct, frozen=True, array_like=True):
    """Asks a replica for the hash sums of its rows at an LSN, one sum per bucket.

    With `buckets`, it asks for a list of the rows in these buckets instead.
    """

    partition: PartitionId
    lsn: Lsn
    buckets: frozenset[int] = frozenset()
    start: bytes = b""
    """The key at which the list begins."""


class RowHashes(msgspec.Struct, frozen=True, array_like=True, tag="hashes"):
    """A replica's row hashes: the sum of each bucket, or a page of the rows that were asked for."""

    format: int
    """The highest format of the release. Releases with other formats may hash differently."""
    rows: int = 0
    sums: tuple[int, ...] = ()
    listed: tuple[tuple[bytes, int], ...] = ()
    end: bytes | None = None
    """The key at which the next page begins. None after the last one."""


class HashRowsReply(msgspec.Struct, frozen=True, array_like=True):
    """The answer to HashRows. Without hashes, the replica is still working."""

    hashes: RowHashes | None


class EndComparison(msgspec.Struct, frozen=True, array_like=True):
    """Tells a replica that the comparison at this LSN is over, so it can drop its copy."""

    partition: PartitionId
    lsn: Lsn
