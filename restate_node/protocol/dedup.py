"""Detects whether a record was applied before.

Every writer numbers its records. The log keeps their order, but may contain a record twice. So a
record is new exactly if its number is above the highest applied number of the same writer. The
records of leaders are numbered by (epoch, sequence). So once the first record of a new leader is
applied, all later records of its predecessors are dropped.

    stored for SELF    (3, 17)
    (3, 17) (2, 90)    dropped: a duplicate; a record of a former leader
    (3, 18) (4, 0)     applied

A dropped record still advances the applied LSN.

Driven by `partition.apply`, which stores the number in the same transaction as the record's
changes.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import TypeAlias

from restate_node.types.ids import PartitionId
from restate_node.types.producers import IngressProducer, SelfProposal
from restate_node.types.wal import Dedup


@dataclass(frozen=True, slots=True, eq=False)
class SelfProducer:
    """The leader of this partition, whichever node it is. `SELF` is the only instance."""


Producer: TypeAlias = SelfProducer | PartitionId | bytes
"""A writer with its own sequence of numbers: the leaders, another partition, or an ingress."""

SELF = SelfProducer()

Number: TypeAlias = tuple[int, int]
"""(epoch, sequence). The epoch is 0 for writers that are not leaders."""


def producer_of(dedup: Dedup) -> Producer:
    """The writer of a record."""
    if isinstance(dedup, SelfProposal):
        return SELF
    return dedup.producer if isinstance(dedup, IngressProducer) else dedup.partition


def number_of(dedup: Dedup) -> Number:
    """The record's number in the sequence of its writer."""
    return dedup.epoch if type(dedup) is SelfProposal else 0, dedup.sequence


def is_new(highest: Number | None, number: Number) -> bool:
    """True if no record with this number or a higher one was applied."""
    return highest is None or number > highest
