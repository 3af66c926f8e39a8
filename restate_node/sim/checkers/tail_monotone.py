"""L3: a tail is never below a record that was acknowledged before the tail was requested.

The check works per segment, because a node with an outdated chain may correctly return the tail of
an old segment.

Two answers may differ without being wrong. A sequencer returns what it knows to be committed. A
search of the log servers may find more, because acknowledgements are still on their way to the
sequencer. Two searches of a sealed segment may propose different tails, both above all
acknowledgements. The chain takes one of them, and L5 checks that it is only one and stays. So this
checker compares answers with acknowledgements, not with each other.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass

from restate_node.sim.checkers.checker import Checker
from restate_node.sim.history.events import History, SegmentAcknowledged, TailFound

Segment = tuple[int, int]
"""A segment, as its log and its index."""


@dataclass(frozen=True, slots=True)
class TailLowerBound:
    """From `at` on, the tail of the segment must not be below `lsn`."""

    at: float
    lsn: int
    source: str


def find(history: History) -> Iterator[str]:
    facts: dict[Segment, list[TailLowerBound]] = {}
    for ack in history.of(SegmentAcknowledged):
        facts.setdefault((ack.log, ack.segment), []).append(_known(ack))
    for segment, known in facts.items():
        tails = [t for t in history.of(TailFound) if (t.log, t.segment) == segment]
        yield from _falls(known, tails)


def _known(ack: SegmentAcknowledged) -> TailLowerBound:
    end = ack.lsn + ack.count
    return TailLowerBound(ack.at, end, f"LSN {end - 1} was acknowledged to {ack.node}")


def _falls(known: list[TailLowerBound], tails: list[TailFound]) -> Iterator[str]:
    """Find tails below a record that was acknowledged before the request started."""
    position, best = 0, TailLowerBound(0.0, 0, "nothing")
    for tail in sorted(tails, key=lambda tail: tail.called_at):
        while position < len(known) and known[position].at < tail.called_at:
            best = max(best, known[position], key=lambda fact: fact.lsn)
            position += 1
        if tail.lsn < best.lsn:
            yield (
                f"log {tail.log}, segment {tail.segment}: {tail.node} asked at "
                f"{tail.called_at:.3f}s and received tail {tail.lsn}, although {best.source} "
                f"at {best.at:.3f}s"
            )


CHECKER = Checker("L3", "the global tail never falls below anything that was acknowledged", find)
