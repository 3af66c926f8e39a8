"""L1: an acknowledged record stays readable until it is trimmed."""

from __future__ import annotations

from collections.abc import Iterator

from restate_node.sim.checkers.checker import Checker
from restate_node.sim.history.events import (
    AppendAcknowledged,
    History,
    ReadEnded,
    ReadStarted,
    RecordRead,
    TrimGapRead,
    TrimStarted,
)

Reader = tuple[int, int]
NOTHING = b"nothing"
"""A placeholder value that no record of a run has."""


def find(history: History) -> Iterator[str]:
    yield from _lost(history)
    yield from _holes(history)


def _lost(history: History) -> Iterator[str]:
    """Find acknowledged LSNs that a reader has passed without the record or a gap."""
    read: dict[Reader, dict[int, bytes | None]] = {}
    for event in history.events:
        match event:
            case RecordRead():
                read.setdefault((event.reader, event.log), {})[event.lsn] = event.payload
            case TrimGapRead():
                gap = dict.fromkeys(range(event.lsn, event.end))
                read.setdefault((event.reader, event.log), {}).update(gap)
            case _:
                pass
    starts = {(event.reader, event.log): event for event in history.of(ReadStarted)}
    for end in history.of(ReadEnded):
        reader = (end.reader, end.log)
        given = read.get(reader, {})
        for ack in history.of(AppendAcknowledged):
            owed = ack.log == end.log and _is_owed(ack, starts[reader], end)
            if owed and given.get(ack.lsn, NOTHING) not in (None, ack.payload):
                yield (
                    f"log {ack.log}: {ack.payload!r} was acknowledged at LSN {ack.lsn} to "
                    f"{ack.node} at {ack.at:.3f}s, but reader {end.reader} on {end.node}, which "
                    f"read up to LSN {end.lsn}, received {given.get(ack.lsn, NOTHING)!r} there"
                )


def _is_owed(ack: AppendAcknowledged, start: ReadStarted, end: ReadEnded) -> bool:
    """Whether a reader had to get this acknowledged record.

    A reader finds the tail when it starts, so it need not get records that are appended later.
    """
    if ack.lsn < start.lsn:
        return False
    return ack.lsn < end.lsn or (end.complete and ack.at <= start.at)


def _holes(history: History) -> Iterator[str]:
    """Find gaps above the trim point, each of which is a lost record."""
    trimmed: dict[int, int] = {}
    for event in history.events:
        match event:
            case TrimStarted():
                trimmed[event.log] = max(event.lsn, trimmed.get(event.log, 0))
            case TrimGapRead() if event.end - 1 > trimmed.get(event.log, 0):
                yield (
                    f"log {event.log}: reader {event.reader} on {event.node} learned at "
                    f"{event.at:.3f}s that LSN {event.lsn} to {event.end - 1} are trimmed; "
                    f"no trim went above {trimmed.get(event.log, 0)}"
                )
            case _:
                pass


CHECKER = Checker(
    "L1", "an acknowledged record stays readable at its LSN until it is trimmed", find
)
