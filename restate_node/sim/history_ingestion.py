"""Events of a history about ingestion. See `history`."""

from __future__ import annotations

from dataclasses import dataclass

from restate_node.sim.history import Event


@dataclass(frozen=True, slots=True)
class OffsetsCommitted(Event):
    """A node has acknowledged the first `count` offsets of a producer."""

    producer: str
    count: int


@dataclass(frozen=True, slots=True)
class OffsetInvoked(Event):
    """A replica applies the call for an offset."""

    partition: int
    lsn: int
    producer: str
    offset: int
    invocation: str
