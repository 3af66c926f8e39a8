"""L5: all nodes see the same chain. It grows at its end and loses segments at its head."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import pairwise

from restate_node.sim.checkers.checker import Checker
from restate_node.sim.history.events import ChainObserved, History, SegmentObserved


def find(history: History) -> Iterator[str]:
    bases: dict[tuple[int, int], tuple[int, ChainObserved]] = {}
    versions: dict[tuple[int, int], ChainObserved] = {}
    for seen in history.of(ChainObserved):
        same = versions.setdefault((seen.log, seen.version), seen)
        if same.segments != seen.segments:
            yield (
                f"log {seen.log}, version {seen.version}: {same.node} and {seen.node} have "
                "different chains"
            )
        yield from _gaps(seen)
        for segment in _records(seen):
            base, first = bases.setdefault((seen.log, segment.index), (segment.base, seen))
            if base != segment.base:
                yield (
                    f"log {seen.log}, segment {segment.index}: begins at LSN {base} in version "
                    f"{first.version} on {first.node}, at {segment.base} in version "
                    f"{seen.version} on {seen.node}"
                )


def _records(seen: ChainObserved) -> list[SegmentObserved]:
    """The chain's segments, except markers: the next segment may begin at a marker's LSN."""
    return [segment for segment in seen.segments if not segment.is_marker]


def _gaps(seen: ChainObserved) -> Iterator[str]:
    for former, latter in pairwise(seen.segments):
        # A marker has the index of the segment that it closes.
        behind = latter.index < former.index if latter.is_marker else latter.index <= former.index
        if latter.base < former.base or behind:
            yield (
                f"log {seen.log}, version {seen.version} on {seen.node}: segment {latter.index} "
                f"at LSN {latter.base} follows segment {former.index} at LSN {former.base}"
            )


CHECKER = Checker("L5", "a log has one chain, contiguous, that only grows at its end", find)
