"""Computes the next version of the log chains.

    AddLog      base LSN 1, index 0
    ExtendLog   seal marker at the base  -> replaced
                empty tail at the base   -> replaced
                tail below the base      -> followed         always with the tail's index plus one
    SealLog     a marker at the tail LSN, with the index of the segment that it closes
    TrimLog     removes segments wholly at or below the trim point, but never the last one
    MoveSegment gives an ended segment another nodeset and replication (`rereplication`)

An edit names the tail index that its author has seen. If another node has already changed the
chain, the result is SegmentMismatch with the current tail, and the author uses that. A batch of
edits makes one version, because every node fetches every version.

Invariants: chains stay contiguous, no index is used twice, and the last segment with data is never
removed.

The chain writer drives this module and writes the result by compare-and-swap.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from types import MappingProxyType
from typing import TypeAlias, assert_never

import msgspec

from restate_node.types.ids import LogId, SegmentIndex, Version, loglet_id
from restate_node.types.log.chains import (
    Chain,
    InMemorySegment,
    Logs,
    ProviderKind,
    ReplicatedParams,
    ReplicatedSegment,
    SealMarker,
    Segment,
)
from restate_node.types.log.offsets import OLDEST_LSN, Lsn


class MemoryParams(msgspec.Struct, frozen=True):
    """Parameters of a loglet in the memory of one process."""

    loglet_id: int
    kind: ProviderKind = ProviderKind.IN_MEMORY


SegmentParams: TypeAlias = ReplicatedParams | MemoryParams


class AddLog(msgspec.Struct, frozen=True):
    """Create a log with its first segment."""

    log: LogId
    params: SegmentParams
    created_at: int | None = None
    """A hybrid timestamp, only for operators."""


class ExtendLog(msgspec.Struct, frozen=True):
    """Begin a new segment at `base_lsn`, which is the tail of the sealed segment before it."""

    log: LogId
    expected: SegmentIndex
    base_lsn: Lsn
    params: SegmentParams
    created_at: int | None = None


@dataclass(frozen=True, slots=True)
class SealLog:
    """End the log at `tail_lsn` without a next segment."""

    log: LogId
    expected: SegmentIndex
    tail_lsn: Lsn
    sealed_at: int
    context: Mapping[str, str] = field(default_factory=lambda: MappingProxyType({}))
    permanent: bool = False


class TrimLog(msgspec.Struct, frozen=True):
    """Remove segments without records above `trim_point`."""

    log: LogId
    trim_point: Lsn


class MoveSegment(msgspec.Struct, frozen=True):
    """Replace the parameters of an ended segment, if it still has the `former` ones."""

    log: LogId
    former: ReplicatedParams
    params: ReplicatedParams


Edit: TypeAlias = AddLog | ExtendLog | SealLog | TrimLog | MoveSegment


class ChainEdited(msgspec.Struct, frozen=True):
    """The chain after the edit."""

    chain: Chain


class ChainUnchanged(msgspec.Struct, frozen=True):
    """The chain already had the requested state."""

    chain: Chain


class LogMissing(msgspec.Struct, frozen=True):
    """The log does not exist. Add it first."""


class SegmentMismatch(msgspec.Struct, frozen=True):
    """Another node has already changed the chain. Use this tail."""

    tail: Segment


class BaseMismatch(msgspec.Struct, frozen=True):
    """The edit's LSN does not fit the chain's last segment. Find the log's tail again."""

    tail: Segment


class PermanentlySealed(msgspec.Struct, frozen=True):
    """The log never accepts records again."""

    marker: SealMarker


EditOutcome: TypeAlias = (
    ChainEdited | ChainUnchanged | LogMissing | SegmentMismatch | BaseMismatch | PermanentlySealed
)


class EditedLogs(msgspec.Struct, frozen=True):
    """The chains after a batch, and the outcome of each edit, in order."""

    logs: Logs
    outcomes: tuple[EditOutcome, ...]


def apply_edits(logs: Logs, edits: Sequence[Edit], now_hlc: int | None = None) -> EditedLogs:
    """Apply a batch of edits. The version increases by one if anything changed."""
    chains = dict(logs.chains)
    outcomes: list[EditOutcome] = []
    for edit in edits:
        outcome = edit_chain(chains.get(edit.log), edit)
        if isinstance(outcome, ChainEdited):
            chains[edit.log] = outcome.chain
        outcomes.append(outcome)
    if not any(isinstance(outcome, ChainEdited) for outcome in outcomes):
        return EditedLogs(logs, tuple(outcomes))
    version = Version(logs.version + 1)
    edited = replace(logs, version=version, chains=chains, modified_at=now_hlc)
    return EditedLogs(edited, tuple(outcomes))


def edit_chain(chain: Chain | None, edit: Edit) -> EditOutcome:
    """Apply one edit to one chain."""
    if isinstance(edit, AddLog):
        return _add(chain, edit)
    if chain is None:
        return LogMissing()
    match edit:
        case ExtendLog():
            return _extend(chain, edit)
        case SealLog():
            return _seal(chain, edit)
        case TrimLog():
            return _trim(chain, edit.trim_point)
        case MoveSegment():
            return _move(chain, edit)
        case _:
            assert_never(edit)


def next_index(chain: Chain | None) -> SegmentIndex:
    """The index of the next segment."""
    return SegmentIndex(0 if chain is None else chain.tail.index + 1)


def _add(chain: Chain | None, edit: AddLog) -> EditOutcome:
    if chain is not None:
        # Two nodes may add a log at once. A new chain would drop the records of the first.
        return ChainUnchanged(chain)
    return ChainEdited(Chain((_segment(edit, OLDEST_LSN, SegmentIndex(0)),)))


def _extend(chain: Chain, edit: ExtendLog) -> EditOutcome:
    tail = chain.tail
    if tail.index != edit.expected:
        # The author has not sealed this tail, so its base could cut off acknowledged records.
        return SegmentMismatch(tail)
    if isinstance(tail, SealMarker) and tail.permanent:
        return PermanentlySealed(tail)
    must_replace = isinstance(tail, SealMarker)
    if edit.base_lsn < tail.base_lsn or (must_replace and edit.base_lsn != tail.base_lsn):
        # Readers rely on the recorded end. Moving it would take back records, or add some.
        return BaseMismatch(tail)
    segment = _segment(edit, edit.base_lsn, next_index(chain))
    return ChainEdited(_ending_in(chain, segment))


def _seal(chain: Chain, edit: SealLog) -> EditOutcome:
    tail = chain.tail
    if tail.index != edit.expected:
        # A marker for an earlier segment could cut off acknowledged records of this tail.
        return SegmentMismatch(tail)
    if isinstance(tail, SealMarker):
        # Two searches may find different tails. Readers may already rely on the first one.
        return ChainUnchanged(chain)
    if edit.tail_lsn < tail.base_lsn:
        return BaseMismatch(tail)
    marker = SealMarker(
        base_lsn=edit.tail_lsn,
        index=tail.index,
        sealed_at=edit.sealed_at,
        context=edit.context,
        permanent=edit.permanent,
    )
    return ChainEdited(_ending_in(chain, marker))


def _trim(chain: Chain, trim_point: Lsn) -> EditOutcome:
    last = len(chain.segments) - 1
    if chain.is_sealed:
        last = max(0, last - 1)  # a later extension copies its parameters from the last segment
    first = 0
    while first < last and chain.segments[first + 1].base_lsn <= trim_point + 1:
        first += 1
    return ChainEdited(Chain(chain.segments[first:])) if first else ChainUnchanged(chain)


def _move(chain: Chain, edit: MoveSegment) -> EditOutcome:
    assert edit.params.loglet_id == edit.former.loglet_id, "a segment keeps its loglet"
    # The open segment never moves: its sequencer would still commit on the former nodeset.
    for position, segment in enumerate(chain.segments[:-1]):
        if isinstance(segment, ReplicatedSegment) and segment.params == edit.former:
            moved = replace(segment, params=edit.params, origin=None)
            before, after = chain.segments[:position], chain.segments[position + 1 :]
            return ChainEdited(Chain((*before, moved, *after)))
    return SegmentMismatch(chain.tail)


def _ending_in(chain: Chain, segment: Segment) -> Chain:
    """The chain with this segment appended.

    If the last segment has the same base LSN, it is empty, and is replaced.
    """
    kept = chain.segments
    if chain.tail.base_lsn == segment.base_lsn:
        kept = kept[:-1]
    return Chain((*kept, segment))


def _segment(edit: AddLog | ExtendLog, base: Lsn, index: SegmentIndex) -> Segment:
    match params := edit.params:
        case ReplicatedParams():
            expected = loglet_id(edit.log, index)
            assert params.loglet_id == expected, f"loglet {params.loglet_id} is not {expected}"
            return ReplicatedSegment(base, index, params, edit.created_at)
        case MemoryParams():
            return InMemorySegment(base, index, params.loglet_id, params.kind, edit.created_at)
