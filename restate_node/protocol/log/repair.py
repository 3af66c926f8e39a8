"""Plans how to replicate the records below a sealed tail again.

A sequencer that died may leave records on too few log servers. They were never acknowledged, but
the sealed tail lies above them, so they become part of the log. They must be fully replicated
before a client relies on that tail. The digests show which log server has which records:

             known global tail             tail
                    |                       |
    N1   . . . . . .|█ █ █ █ █ █ █ █ █ █ █ █|          replication 2
    N2   . . . . . .|█ █ █ █ █ █            |          - first half on N1, N2: nothing to do
    N3   . . . . . .|                       |          - the rest on N1 only: copy to N2

The steps MUST be carried out in order, one after the other. A target accepts a repair above its own
tail only because everything below is known to be replicated.

Trimmed records count as replicated: they were committed, and no reader needs them. A log server
that lost data can still prove that it has a record, but not that a record does not exist. Records
without any copy are not lost until all log servers have answered: `DataUnavailable` names the
missing ones.

If the configuration (not silence) leaves too few writable nodes, or has lowered the replication,
the plan stores the records on all nodes that it is given. This requires a tail that is valid
without the write quorum, as `tail` explains. Otherwise the result is `TooFewTargets`.

A repair can be repeated, interrupted, and run twice at the same time, because it only copies
existing records.

Driven by the repair procedure of `bifrost`: GetDigest to all readable nodes, then per step
GetRecords (beyond the global tail) and Store (repair).
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from itertools import pairwise
from typing import TypeAlias

import msgspec

from restate_node.protocol.log.quorum import NodesetChecker
from restate_node.types.ids import PlainNodeId
from restate_node.types.log.offsets import LogletOffset
from restate_node.types.messages.log import DigestEntry, RecordStatus


class RepairStep(msgspec.Struct, frozen=True):
    """Copy `[first, tail)` from the first source that answers to all targets."""

    first: LogletOffset
    tail: LogletOffset
    sources: tuple[PlainNodeId, ...]
    targets: tuple[PlainNodeId, ...]


class RepairPlan(msgspec.Struct, frozen=True):
    """The steps, in order. Empty if everything is replicated."""

    steps: tuple[RepairStep, ...]


class DataUnavailable(msgspec.Struct, frozen=True):
    """No log server that answered has `[first, tail)`. Ask again, especially the `unheard` ones."""

    first: LogletOffset
    tail: LogletOffset
    unheard: tuple[PlainNodeId, ...]


class TooFewTargets(msgspec.Struct, frozen=True):
    """`[first, tail)` has copies, but the writable log servers cannot form a write quorum."""

    first: LogletOffset
    tail: LogletOffset


RepairDecision: TypeAlias = RepairPlan | DataUnavailable | TooFewTargets
Digests: TypeAlias = Mapping[PlainNodeId, Sequence[DigestEntry]]


class RepairScope(msgspec.Struct, frozen=True):
    """The log servers that a repair reads from and writes to."""

    quorum: NodesetChecker
    readable: tuple[PlainNodeId, ...]
    """Log servers that were asked for a digest, in the order in which to read from them."""
    writable: tuple[PlainNodeId, ...]
    """Log servers that may receive copies, in order of preference. Includes silent ones."""
    is_proven: bool = False
    """Whether the tail is valid even if its records cannot get a write quorum any more."""


def plan_repair(
    scope: RepairScope, digests: Digests, first: LogletOffset, tail: LogletOffset
) -> RepairDecision:
    """Plan the copies that give each record of `[first, tail)` a write quorum.

    If the tail is proven and too few log servers remain, all of them get a copy.
    """
    steps: list[RepairStep] = []
    for start, stop in _stretches(digests, first, tail):
        holders = _holders(digests, start)
        if holders is None or scope.quorum.write_quorum(holders):
            continue
        if not holders:
            # Skipping these offsets would leave a gap below the tail, which no reader can pass.
            unheard = tuple(node for node in scope.readable if node not in digests)
            return DataUnavailable(start, stop, unheard)
        targets = _targets(scope, digests, holders)
        if targets is None:
            return TooFewTargets(start, stop)
        if not targets:
            continue
        sources = tuple(node for node in scope.readable if node in holders)
        steps.append(RepairStep(start, stop, sources, targets))
    return RepairPlan(tuple(steps))


def _stretches(
    digests: Digests, first: LogletOffset, tail: LogletOffset
) -> Iterator[tuple[LogletOffset, LogletOffset]]:
    """Split `[first, tail)` at every boundary in the digests."""
    edges = {first, tail}
    for entries in digests.values():
        for entry in entries:
            edges.update((entry.from_offset, LogletOffset(entry.to_offset + 1)))
    inside = sorted(edge for edge in edges if first <= edge <= tail)
    return pairwise(inside)


def _holders(digests: Digests, offset: LogletOffset) -> set[PlainNodeId] | None:
    """The log servers that have the offset. None if it is trimmed."""
    holders: set[PlainNodeId] = set()
    for node, entries in digests.items():
        match _status(entries, offset):
            case RecordStatus.EXISTS:
                holders.add(node)
            case RecordStatus.TRIMMED | RecordStatus.ARCHIVED:
                return None
            case None:
                pass
    return holders


def _status(entries: Sequence[DigestEntry], offset: LogletOffset) -> RecordStatus | None:
    for entry in entries:
        if entry.from_offset <= offset <= entry.to_offset:
            return entry.status
    return None


def _targets(
    scope: RepairScope, digests: Digests, holders: set[PlainNodeId]
) -> tuple[PlainNodeId, ...] | None:
    """Choose the fewest log servers that complete a write quorum, in order of preference.

    Servers that have answered come first. If no write quorum is possible, the result is None. For a
    proven tail, the result is then all writable servers that lack the records.
    """
    lacking = [node for node in scope.writable if node not in holders]
    # Otherwise each attempt could choose the same dead target, and fail.
    lacking.sort(key=lambda node: node not in digests)
    chosen: list[PlainNodeId] = []
    for node in lacking:
        chosen.append(node)
        if scope.quorum.write_quorum(holders.union(chosen)):
            return _without_needless(scope.quorum, holders, chosen)
    return tuple(lacking) if scope.is_proven else None


def _without_needless(
    quorum: NodesetChecker, holders: set[PlainNodeId], chosen: list[PlainNodeId]
) -> tuple[PlainNodeId, ...]:
    """Remove log servers that do not contribute, such as a second one in the same zone."""
    needed = list(chosen)
    for node in chosen[:-1]:
        others = [other for other in needed if other != node]
        if quorum.write_quorum(holders.union(others)):
            needed = others
    return tuple(needed)
