"""The requests of an import: from `restatectl` to the admin API, and from there to the leaders."""

from __future__ import annotations

from typing import Annotated, Final, TypeAlias

import msgspec

from restate_node.types.ids import PartitionId
from restate_node.types.messages import Message
from restate_node.types.wal import ImportInvocation, ImportState, StorePiece

RECORDS_ROUTE: Final = "/internal/import/records"
DIGESTS_ROUTE: Final = "/internal/import/digests"
REPLAYS_ROUTE: Final = "/internal/import/replays"
BATCH_RECORDS_MAX: Final = 500

ImportCommand: TypeAlias = ImportState | ImportInvocation | StorePiece
ImportRecord: TypeAlias = tuple[int, ImportCommand]
"""A partition key, and a command for it."""
Digests: TypeAlias = dict[str, tuple[int, int]]
"""For each kind of fact, their number and the sum of their hashes (`importing.digests`)."""


class ImportBatch(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Records to apply in this order, if the cluster's hold still is the one that began then."""

    held_since_ms: int
    records: Annotated[list[ImportRecord], msgspec.Meta(max_length=BATCH_RECORDS_MAX)]


class DigestCursor(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The partition and the row at which the next page of digests begins."""

    partition: Annotated[int, msgspec.Meta(ge=0)] = 0
    start: bytes = b""


class ClusterDigests(msgspec.Struct, frozen=True):
    """The digests of some rows of the cluster. `next` is null on the last page."""

    digests: Digests
    next: DigestCursor | None


class ImportRecords(Message, frozen=True):
    """Append a partition's share of an `ImportBatch`."""

    partition: PartitionId
    records: list[ImportRecord]


class RecordsApplied(Message, frozen=True):
    """The answer to ImportRecords: the leader has applied them all."""


class DigestRows(Message, frozen=True):
    """Hash a page of the partition's rows."""

    partition: PartitionId
    start: bytes


class DigestPage(Message, frozen=True):
    """The answer to DigestRows. `next` is None on the partition's last page."""

    digests: Digests
    next: bytes | None
