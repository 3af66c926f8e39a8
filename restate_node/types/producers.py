"""The writers of a partition's log, each with the number that it gives to a record.

After a failover, an appender may write a record twice, but it never changes their order. So one
increasing number per writer is enough to detect duplicates:

    SelfProposal      a leader's own records; the epoch comes first, so all records of former
                      leaders are dropped once a new one has announced itself
    IngressProducer   requests that a node received from clients; valid under any leader
    PartitionProducer messages from another partition

Records contain these types, so their tags and the positions of their fields are permanent.
"""

from __future__ import annotations

from typing import Annotated, Final

import msgspec

from restate_node.types.ids import LeaderEpoch, PartitionId
from restate_node.types.partitions import PARTITIONS_MAX
from restate_node.types.texts.decoding import UNSIGNED, exactly

PRODUCER_ID_BYTES: Final = 16


class SelfProposal(msgspec.Struct, frozen=True, array_like=True, tag="self"):
    """The deduplication id of a leader's own record: the leader's epoch, and a sequence number.

    The leader's announcement has the number 0.
    """

    epoch: Annotated[LeaderEpoch, UNSIGNED]
    sequence: Annotated[int, UNSIGNED]


class IngressProducer(msgspec.Struct, frozen=True, array_like=True, tag="ingress"):
    """The deduplication id of a record: its writer's random 16-byte id, and a sequence number."""

    producer: Annotated[bytes, exactly(PRODUCER_ID_BYTES)]
    sequence: Annotated[int, UNSIGNED]


class PartitionProducer(msgspec.Struct, frozen=True, array_like=True, tag="partition"):
    """Message number `sequence` from another partition."""

    partition: Annotated[PartitionId, msgspec.Meta(ge=0, le=PARTITIONS_MAX)]
    sequence: Annotated[int, UNSIGNED]
