"""Events of a history about ingestion. See `history`."""

from __future__ import annotations

from restate_node.sim.history.events import Event


class OffsetsCommitted(Event, frozen=True):
    """A node has acknowledged the first `count` offsets of a producer."""

    producer: str
    count: int


class OffsetInvoked(Event, frozen=True):
    """A replica applies the call for an offset."""

    partition: int
    lsn: int
    producer: str
    offset: int
    invocation: str
