"""The chains of the logs. A chain maps the LSNs of a log to loglets.

    log 1   base LSN   1              4              9
                       | segment 0    | segment 1    | segment 2   ->  appends
                       | sealed       | sealed       | open

A chain grows at its tail and is trimmed at its head. A *seal marker* ends a log without a next
segment. Its base is the tail LSN, and it has the index of the segment that it closed. The next
extension replaces it.

Invariants: a chain has at least one segment. Base LSNs strictly increase. A seal marker is last.

`protocol.log.chain` computes the next version of a chain.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import Enum
from itertools import pairwise
from types import MappingProxyType
from typing import Final, TypeAlias

from restate_node.types.ids import (
    GenerationalNodeId,
    LogId,
    LogletId,
    PlainNodeId,
    SegmentIndex,
    Version,
)
from restate_node.types.log.offsets import Lsn
from restate_node.types.log.replication import ReplicationProperty


class ProviderKind(Enum):
    """The kind of a segment's loglet."""

    LOCAL = "local"
    IN_MEMORY = "in-memory"
    REPLICATED = "replicated"


@dataclass(frozen=True, slots=True)
class ReplicatedParams:
    """The parameters that a node needs to read and write one replicated loglet."""

    loglet_id: LogletId
    sequencer: GenerationalNodeId
    replication: ReplicationProperty
    nodeset: tuple[PlainNodeId, ...]


@dataclass(frozen=True, slots=True)
class ReplicatedSegment:
    """A segment that is stored on log servers."""

    base_lsn: Lsn
    index: SegmentIndex
    params: ReplicatedParams
    created_at: int | None = None
    origin: str | None = field(default=None, repr=False, compare=False)
    """The text that the parameters were read from: a newer release may have written more."""


@dataclass(frozen=True, slots=True)
class InMemorySegment:
    """A segment in the memory of one process. `kind` is the value in its stored record."""

    base_lsn: Lsn
    index: SegmentIndex
    loglet_id: int
    kind: ProviderKind = ProviderKind.IN_MEMORY
    created_at: int | None = None


CLOSED_FOR_READERS: Final[Mapping[str, str]] = MappingProxyType(
    {"by": "reader", "reason": "its last segment was sealed, and no writer continued"}
)
"""Context of a marker that only tells readers where the log ends."""


@dataclass(frozen=True, slots=True)
class SealMarker:
    """Marks the end of a sealed log until it is extended. `index` is the closed segment's."""

    base_lsn: Lsn
    index: SegmentIndex
    sealed_at: int
    context: Mapping[str, str] = field(default_factory=lambda: MappingProxyType({}))
    tail_timestamp: int | None = None
    permanent: bool = False
    created_at: int | None = None
    origin: str | None = field(default=None, repr=False, compare=False)
    """The text that the marker was read from: a newer release may have written more."""

    @property
    def is_by_order(self) -> bool:
        """Whether an operator or another node sealed the log on purpose. It then stays sealed until
        the next append.
        """
        return self.context.get("by") != CLOSED_FOR_READERS["by"]


Segment: TypeAlias = ReplicatedSegment | InMemorySegment | SealMarker


@dataclass(frozen=True, slots=True)
class Chain:
    """The segments of one log, in order of their base LSNs."""

    segments: tuple[Segment, ...]

    def __post_init__(self) -> None:
        if not self.segments:
            raise ValueError("a chain needs at least one segment")
        for former, latter in pairwise(self.segments):
            if latter.base_lsn <= former.base_lsn:
                raise ValueError(
                    f"segment at LSN {latter.base_lsn} does not come after LSN {former.base_lsn}"
                )
            if isinstance(former, SealMarker):
                raise ValueError(f"the seal marker at LSN {former.base_lsn} is not last")

    @property
    def head(self) -> Segment:
        """The oldest segment."""
        return self.segments[0]

    @property
    def tail(self) -> Segment:
        """The newest segment, or the seal marker."""
        return self.segments[-1]

    @property
    def is_sealed(self) -> bool:
        """Whether the chain ends with a seal marker."""
        return isinstance(self.tail, SealMarker)

    @property
    def replicated(self) -> tuple[ReplicatedSegment, ...]:
        """The segments on log servers, oldest first."""
        return tuple(s for s in self.segments if isinstance(s, ReplicatedSegment))

    def segment_for(self, lsn: Lsn) -> Segment | None:
        """The segment that contains, or will contain, `lsn`. None before the head."""
        position = bisect_right(self.segments, lsn, key=lambda segment: segment.base_lsn)
        return self.segments[position - 1] if position else None

    def has_ended_at(self, index: SegmentIndex, lsn: Lsn) -> bool:
        """Whether a seal marker or a later segment follows the segment `index` at this LSN."""
        following = self.segment_for(lsn)
        if following is None or following.base_lsn != lsn:
            return False
        is_marker = isinstance(following, SealMarker)
        return following.index == (index if is_marker else index + 1)

    def end_of(self, segment: Segment) -> Lsn | None:
        """The base LSN of the next segment. None if this is the last one."""
        position = bisect_right(self.segments, segment.base_lsn, key=lambda s: s.base_lsn)
        return self.segments[position].base_lsn if position < len(self.segments) else None


@dataclass(frozen=True, slots=True)
class ProviderConfiguration:
    """The configuration of new log segments: provider kind, replication and nodeset size.

    A nodeset size of 0 means the size that the replication needs.
    """

    kind: ProviderKind
    replication: ReplicationProperty = field(default=ReplicationProperty.of_nodes(1))
    target_nodeset_size: int = 0


DEFAULT_PROVIDER = ProviderConfiguration(ProviderKind.REPLICATED, target_nodeset_size=1)


@dataclass(frozen=True, slots=True)
class Logs:
    """All chains at one version."""

    version: Version
    chains: Mapping[LogId, Chain] = field(default_factory=lambda: MappingProxyType({}))
    configuration: ProviderConfiguration = DEFAULT_PROVIDER
    modified_at: int | None = None
    origin: bytes | None = field(default=None, repr=False, compare=False)
    """The original bytes, which preserve the fields of newer releases (`wire.storage_codec`)."""

    def chain(self, log: LogId) -> Chain | None:
        """The chain of a log; None if the log does not exist yet."""
        return self.chains.get(log)
